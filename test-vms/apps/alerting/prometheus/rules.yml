groups:
  - name: node
    rules:
      - alert: ExporterDown
        expr: up == 0
