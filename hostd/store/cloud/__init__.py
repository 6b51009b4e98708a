"""The state of cloud pools, their instances and their costs."""

TYPE_CHECKING = False
if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Return a name of the released module whose import path this package has taken."""
        from hostd.moved_modules import attribute_of  # noqa: PLC0415

        return attribute_of(__name__, name)
