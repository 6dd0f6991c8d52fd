# syntax=docker/dockerfile:1

# Builds an image with only the static binary, which runs as an unprivileged user:
#
#   docker build -t decree .
#   docker run --rm decree version
#
# The image has no shell or curl, so the health check runs `decree health`. The build context
# includes .git, from which the binary gets the commit that it shows beside its version.

FROM --platform=$BUILDPLATFORM golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN --mount=type=cache,target=/go/pkg/mod go mod download
COPY . .
ARG TARGETOS TARGETARCH
RUN --mount=type=cache,target=/go/pkg/mod --mount=type=cache,target=/root/.cache/go-build \
    CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH go build -trimpath -ldflags=-s -o /out/decree ./cmd/decree \
    && mkdir /out/data

FROM scratch
# Needed for participants whose certificates come from public CAs.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/decree /decree
# A new volume that is mounted here inherits this directory's owner.
COPY --from=build --chown=65532:65532 /out/data /var/lib/decree
USER 65532:65532
VOLUME /var/lib/decree
ENV DECREE_DATA_DIR=/var/lib/decree
# gRPC, HTTP, and Raft between the nodes.
EXPOSE 7101 7201 7301
# A node starts serving once it has reached its peers. The check reads the environment, not
# the node's flags, so set DECREE_GRPC_ADDR if you use a port other than 7101.
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s --retries=3 \
    CMD ["/decree", "health", "--self", "--patience", "2s"]
ENTRYPOINT ["/decree"]
CMD ["server"]
