remote_write:
  - url: http://a/api/v1/write
  - url: http://a/api/v1/write
  - url: http://b/api/v1/write
    name: third
