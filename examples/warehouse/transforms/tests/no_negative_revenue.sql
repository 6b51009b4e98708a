-- If this finds a row, the run fails, and the dashboard keeps the table that it had.
SELECT * FROM {{ ref("daily_sales") }} WHERE revenue < 0
