domain: edge
descriptors:
  - key: remote_address # each address has its own window
    rate_limit:
      unit: minute
      requests_per_unit: 600
  - key: api_key # a token bucket
    rate_limit:
      unit: second
      requests_per_unit: 10
      burst: 50
  - key: plan
    value: free
    descriptors:
      - key: tenant # a quota for each calendar month
        rate_limit:
          unit: month
          requests_per_unit: 100000
