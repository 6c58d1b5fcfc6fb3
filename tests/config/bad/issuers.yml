remote_write:
  - url: http://a/w
    basic_auth: {username: u}
    sigv4: {region: e u, secret_key: geheim, external_id: geheim, regoin: a}
  - url: http://b/w
    oauth2:
      client_secret: geheim
      client_secret_file: nowhere
      grant_type: urn:ietf:params:oauth:grant-type:jwt-bearer
      audience: a
      token_url: https://u:geheim@issuer/token
      scopes: [a]
      endpoint_params: {scope: geheim}
  - url: http://c/w
    oauth2: {client_id: a, token_url: "https://issuer", tls_config: {cert_file: ../password}}
  - url: http://d/w
    azuread: {cloud: AzureMoon, oauth: {client_id: a/b, client_secret: geheim}}
  - url: http://e/w
    azuread: {sdk: {}}
  - url: http://f/w
    azuread: {managed_identity: {}, workload_identity: {}}
  - url: http://g/w
    proxy_url: socks5://u:geheim@proxy
    proxy_connect_header: {Host: [geheim]}
  - url: http://h/w
    no_proxy: a
    proxy_connect_header: {A: [geheim]}
