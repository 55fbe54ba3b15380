# An image with `posthasted` and `posthaste`. Build it from the top of the checkout:
#     docker build -f node/package/Dockerfile -t posthaste -t posthaste:0.2.0 .
FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --locked --profile dist --package posthaste && node/package/notices target/dist/notices

FROM debian:bookworm-slim
RUN useradd --system --uid 7400 --home-dir /var/lib/posthaste --create-home posthaste
COPY --from=build /src/target/dist/posthasted /src/target/dist/posthaste /usr/bin/
COPY LICENSE /usr/share/doc/posthaste/copyright
COPY --from=build /src/target/dist/notices/ /usr/share/doc/posthaste/
USER posthaste
VOLUME /var/lib/posthaste
ENV POSTHASTE_DATA=/var/lib/posthaste POSTHASTE_LISTEN=0.0.0.0:7400 POSTHASTE_METRICS=0.0.0.0:7401
# These addresses are beyond loopback, so a container needs POSTHASTE_SECRET or POSTHASTE_INSECURE=true.
# A member of a cluster serves SQS, plain HTTP and the console with POSTHASTE_HTTP=0.0.0.0:9324.
EXPOSE 7400 7401 9324
ENTRYPOINT ["posthasted"]
# One node for a test suite, unless the variables or the volume are those of a cluster: see docs/guide/containers.md.
CMD ["single", "--or-start"]
