kvstore:
  endpoints: 127.0.0.1:9091, 127.0.0.1:9092, 127.0.0.1:9093 # the ports of `kvstore dev`
  cache.caches.catalog.ttl: 5m

server:
  address: 127.0.0.1
  servlet.session:
    timeout: 15m
    cookie.name: SHOP

spring.security.user:
  name: ada
  password: example

management:
  endpoints.web.exposure.include: health, metrics
  endpoint.health.show-components: always
