// Package version holds decree's version number.
package version

// Number is the version of the binary and of the Python, Node and Java packages. It is a constant, so
// that it does not depend on git tags or build flags. After you change it, copy it to the manifests
// and the manual:
//
//	go test ./cmd/internal/version -update
const Number = "0.7.0"
