// Package certs manages the certificates that identify a cluster's nodes, clients and participants.
// It reads identities from certificates, builds the TLS configuration for each kind of connection,
// and issues certificates for a new cluster.
//
// TLS 1.3 is required. A [Source] reloads certificates, keys and CAs from their files, so they can
// be rotated without a restart. It compares the contents every two seconds, because file
// notifications miss changes that are made by swapping symbolic links, as on Kubernetes. An open
// connection keeps the identity that its handshake verified.
//
// A certificate identifies its holder with one URI:
//
//	decree:///<role>/<name>    such as decree:///client/web or decree:///node/n1
//
// The role is not taken from the common name or the organization, because other users of the
// certificate give those fields their own meaning. Nodes verify each other's role instead of the
// host name ([Source.Peer]). Session resumption is disabled, because a ticket could outlive the
// certificate that proved an identity.
//
// Package transport defines what each role may do.
package certs
