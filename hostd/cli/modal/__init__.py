"""``hostctl modal``, and the ``modal`` command that it installs."""

TYPE_CHECKING = False
if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Return a name of the released module whose import path this package has taken."""
        from hostd.moved_modules import attribute_of

        return attribute_of(__name__, name)
