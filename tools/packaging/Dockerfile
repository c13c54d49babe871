# From the repository root: docker build -f tools/packaging/Dockerfile -t corelog .
#
# To use DIRECTORY/corelog instead of compiling, add: --build-context binary=DIRECTORY
# Podman needs `--format docker`, or it drops the health check.

ARG RUST_IMAGE=docker.io/library/rust:1.100.1-slim-bookworm
ARG BASE_IMAGE=docker.io/library/debian:bookworm-slim

FROM $RUST_IMAGE AS build
ARG PROFILE=release
WORKDIR /src
COPY . .
RUN cargo install --locked --profile $PROFILE --path tools --root /out && strip /out/bin/corelog

FROM scratch AS binary
COPY --from=build /out/bin/corelog /

# A separate stage keeps OpenSSL, on which the package depends, out of the image.
FROM $BASE_IMAGE AS certificates
RUN apt-get -qq update && apt-get -qq install --no-install-recommends ca-certificates

FROM $BASE_IMAGE
# For OAuth key sets, object stores and TLS without a trust store.
COPY --from=certificates /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=binary /corelog /usr/bin/
# The entry point, and the scripts that Testcontainers calls.
COPY tools/packaging/image/ /
RUN groupadd --gid 10001 corelog \
    && useradd --uid 10001 --gid 10001 --no-log-init --home-dir /var/lib/corelog --shell /usr/sbin/nologin corelog \
    && install -d -o corelog -g corelog -m 0750 /var/lib/corelog
USER 10001:10001
WORKDIR /var/lib/corelog
VOLUME /var/lib/corelog
# Without KAFKA_LISTENERS, the advertised ports are opened on all interfaces.
ENV KAFKA_LOG_DIRS=/var/lib/corelog \
    KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:9092
# Clients, other nodes, admin HTTP.
EXPOSE 9092 9093 9644
# The image has no HTTP client.
HEALTHCHECK --interval=5s --timeout=5s --start-period=5m \
    CMD ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/9644 && printf 'GET /readyz HTTP/1.0\\r\\nHost: localhost\\r\\n\\r\\n' >&3 && read -r _ status _ <&3 && [ $status = 200 ]"]
ENTRYPOINT ["corelog-entrypoint"]
CMD ["start", "--metrics", "0.0.0.0:9644"]
