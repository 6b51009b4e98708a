"""``hostctl modal``, and the ``modal`` command that it installs."""
