remote_write:
  - url: https://aps-workspaces.eu-west-1.amazonaws.com/workspaces/ws-1/api/v1/remote_write
    sigv4:
      region: eu-west-1
      access_key: ""
      role_arn: arn:aws:iam::111111111111:role/writer
      use_fips_sts_endpoint: false
    proxy_url: http://proxy:3128
    no_proxy: 10.0.0.0/8,.internal
  - url: https://storage.example/api/v1/push
    sigv4:
    oauth2:
      client_id: highlander
      client_secret_file: ../password
      token_url: https://issuer.example/token
      scopes: [metrics:write]
      endpoint_params: {audience: storage}
  - url: https://one.metrics.ingest.monitor.azure.com/dataCollectionRules/dcr-1/streams/s/api/v1/write?api-version=2023-04-24
    azuread:
      cloud: AzurePublic
      managed_identity: {client_id: ""}
