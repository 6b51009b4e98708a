"""The Streamlit page that pipeline.py serves: the revenue of each day and region."""

import os
from pathlib import Path

import duckdb
import streamlit as st

WAREHOUSE = Path(os.environ.get("WAREHOUSE_DIR", "/data"), "warehouse.duckdb")
QUERY = """
    SELECT day, region, sum(orders)::BIGINT AS orders, sum(revenue) AS revenue
    FROM daily_sales GROUP BY ALL ORDER BY day DESC, region
"""

st.title("Daily sales")
if not WAREHOUSE.exists():
    st.info("No night has been loaded yet.")
    st.stop()

# Each view of the page opens the file anew, because every night replaces it.
with duckdb.connect(WAREHOUSE, read_only=True) as duck:
    sales = duck.sql(QUERY).df()

st.text(f"{sales['orders'].sum()} orders on {sales['day'].nunique()} days")
st.line_chart(sales, x="day", y="revenue", color="region")
st.dataframe(sales, hide_index=True, column_config={"day": st.column_config.DateColumn()})
st.download_button("Download as CSV", sales.to_csv(index=False), "daily_sales.csv")
