"""The API's routes, one module for each subject: decode, authorize, call ``control``, encode."""
