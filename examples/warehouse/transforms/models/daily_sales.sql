-- A run first deletes its day, so that a repeated day is counted once, also if it has lost rows.
{{ config(
    materialized="incremental",
    incremental_strategy="append",
    on_schema_change="append_new_columns",
    pre_hook="{% if is_incremental() %} DELETE FROM {{ this }} WHERE day = '{{ var('day') }}' {% endif %}"
) }}

SELECT
    DATE '{{ var("day") }}' AS day,
    region,
    product,
    count(*) AS orders,
    sum(amount) AS revenue
FROM read_parquet('{{ var("orders") }}/{{ var("day") }}/*.parquet')
GROUP BY region, product
