-- A shop's orders to try the pipeline with: one every five minutes, for the last 90 days.
--
--     createdb shop && psql shop -f shop.sql
--     psql shop -c '\password reader'

CREATE TABLE orders (
    id bigint PRIMARY KEY,
    ordered_at timestamptz NOT NULL,
    region text NOT NULL CHECK (region IN ('north', 'south', 'west')),
    product text NOT NULL,
    amount numeric(12, 2) NOT NULL
);
CREATE INDEX ON orders (ordered_at);

INSERT INTO orders
SELECT
    n,
    date_trunc('hour', now()) - n * interval '5 minutes',
    (ARRAY['north', 'south', 'west'])[1 + n % 3],
    (ARRAY['tea', 'coffee', 'cocoa', 'mate'])[1 + n % 4],
    2 + n * 7919 % 4801 / 100.0
FROM generate_series(1, 90 * 24 * 12) AS n;

CREATE ROLE reader LOGIN;
GRANT SELECT ON orders TO reader;
