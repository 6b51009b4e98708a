warehouse:
  target: draft
  outputs:
    draft:
      type: duckdb
      path: "{{ var('draft') }}"
      # dbt closes the file after each run, so that the file is complete when it is published.
      keep_open: false
      config_options:
        autoinstall_known_extensions: false
