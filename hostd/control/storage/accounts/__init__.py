"""Works out whose content fills the lab, and enforces the users' quotas."""
