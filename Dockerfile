# The image of one node: docker build -t kvstore .
#
# Runs as uid 10001, needs only /data and a port, and works on a read-only root file system. BUILDER_IMAGE needs `cargo`,
# CA certificates, and static glibc, which Debian installs with the compiler. RUNTIME_IMAGE needs a shell and the standard
# utilities (docker-compose.yml uses them too), but no libraries.
ARG BUILDER_IMAGE=rust:1.100-bookworm
ARG RUNTIME_IMAGE=busybox:1.37
# A profile from Cargo.toml. Releases use `dist`.
ARG BUILD_PROFILE=dist

FROM ${BUILDER_IMAGE} AS builder
ARG BUILD_PROFILE
WORKDIR /build
# Build the dependencies first, with empty server crates, so that they are rebuilt only when these files change.
COPY Cargo.toml Cargo.lock build.rs ./
COPY proto proto
COPY benches benches
COPY tests tests
COPY clients/rust clients/rust
COPY src/bench src/bench
COPY src/config src/config
COPY src/core src/core
COPY src/encryption src/encryption
COPY src/json src/json
COPY src/net src/net
COPY src/storage src/storage
COPY src/api/Cargo.toml src/api/
COPY src/backup/Cargo.toml src/backup/
COPY src/cli/Cargo.toml src/cli/
COPY src/db/Cargo.toml src/db/
COPY src/server/Cargo.toml src/server/
COPY src/tools/Cargo.toml src/tools/
RUN for crate in src/* tests/simulation tests/simulator; do [ -e $crate/lib.rs ] || echo $crate/lib.rs; done >empty-crates \
 && xargs -n 1 install -D -m 644 /dev/null <empty-crates \
 && echo 'fn main() {}' >src/main.rs \
 && cargo rustc --profile ${BUILD_PROFILE} --locked --bin kvstore -- -C target-feature=+crt-static
COPY console/dist console/dist
COPY src src
# COPY preserves modification times. Touch the sources, because cargo would consider the empty crates' build up to date
# if they were older.
RUN xargs touch src/main.rs <empty-crates \
 && cargo rustc --profile ${BUILD_PROFILE} --locked --bin kvstore -- -C target-feature=+crt-static

FROM ${RUNTIME_IMAGE}
ARG BUILD_PROFILE
# A volume takes owner and mode from the directory that it is first mounted on. /run/kvstore is where docker-compose.yml puts the secret of the
# cluster, and deploy/secure.yml the certificates of each node.
RUN echo 'kvstore:x:10001:10001::/nonexistent:/usr/sbin/nologin' >>/etc/passwd \
 && echo 'kvstore:x:10001:' >>/etc/group \
 && mkdir -p /data /run/kvstore/node1 /run/kvstore/node2 /run/kvstore/node3 \
 && chown -R 10001:10001 /data /run/kvstore \
 && chmod -R 0700 /data /run/kvstore
# The public CAs, for connections to object stores, JWT issuers and trace collectors. busybox has none.
COPY --from=builder /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=builder /build/target/${BUILD_PROFILE}/kvstore /usr/local/bin/kvstore
# A published port cannot reach a container's loopback address. Other containers can reach this address too, so the node starts
# only with KVSTORE_SECURITY_DIR or KVSTORE_CLUSTER_INSECURE=true.
ENV SERVER_ADDRESS=0.0.0.0 KVSTORE_STORAGE_DATADIR=/data KVSTORE_BACKUP_DIR=/data/backups
# The container runtime collects standard output, so no log file is written unless LOGGING_FILE_NAME names one.
ENV LOGGING_FILE_PATH=
# Where an application.yml is looked for.
WORKDIR /etc/kvstore
USER 10001:10001
VOLUME /data
EXPOSE 8080 9090
# Drains, flushes and exits with 0 (kvstore.shutdown.timeout: 20s): stop it with `docker stop --time 40`.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s --retries=3 CMD ["kvstore", "health", "--timeout", "3s"]
ENTRYPOINT ["kvstore"]
CMD ["serve"]
