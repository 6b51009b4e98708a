"""S3 buckets as directories in containers and as holders of content."""
