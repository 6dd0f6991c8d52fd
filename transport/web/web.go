// Package web serves the web UI, which shows the current load, transactions and their timelines,
// participants and nodes, and offers operator actions.
//
// The package only serves static files with security headers. The UI calls the HTTP API of the node
// that served it like any other client, with the permissions of the signed-in user. There is no
// build step: the browser runs the files in static unchanged.
package web

import (
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"fmt"
	"io/fs"
	"mime"
	"net/http"
	"path"
	"strings"
)

//go:embed static
var static embed.FS

// policy is the content security policy. It restricts the UI's files and requests to this node, and
// forbids framing. It requires trusted types and allows none, so that text can never become markup
// or code.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'; trusted-types 'none'"

// headers are sent with every response.
var headers = map[string]string{
	"Content-Security-Policy":      policy,
	"X-Content-Type-Options":       "nosniff",
	"X-Frame-Options":              "DENY",
	"Referrer-Policy":              "no-referrer",
	"Cross-Origin-Opener-Policy":   "same-origin",
	"Cross-Origin-Resource-Policy": "same-origin",
	"Permissions-Policy":           "camera=(), geolocation=(), microphone=(), payment=(), usb=()",
	"Cache-Control":                "no-cache", // Revalidate, because an upgrade can change the files.
}

// file is a static file with its media type and ETag.
type file struct{ body, kind, tag string }

// Handler serves the web UI at "/" and its files below "/ui/". It is stateless and safe for
// concurrent use.
func Handler() http.Handler {
	files := read()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for name, value := range headers {
			w.Header().Set(name, value)
		}
		name := "index.html"
		if r.URL.Path != "/" {
			name = strings.TrimPrefix(r.URL.Path, "/ui/")
		}
		f, ok := files[name]
		if !ok {
			http.Error(w, "no such file", http.StatusNotFound)
			return
		}
		w.Header().Set("ETag", f.tag)
		if strings.Contains(r.Header.Get("If-None-Match"), f.tag) {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		w.Header().Set("Content-Type", f.kind)
		w.Header().Set("Content-Length", fmt.Sprint(len(f.body)))
		w.Write([]byte(f.body)) // The client may be gone.
	})
}

// read loads all files. They are part of the binary, so an error can only come from the build.
func read() map[string]file {
	root, err := fs.Sub(static, "static")
	if err != nil {
		panic(err)
	}
	files := make(map[string]file)
	if err := fs.WalkDir(root, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		body, err := fs.ReadFile(root, name)
		sum := sha256.Sum256(body)
		files[name] = file{string(body), kind(name), `"` + base64.RawURLEncoding.EncodeToString(sum[:12]) + `"`}
		return err
	}); err != nil {
		panic(err)
	}
	return files
}

// kind returns a file's media type. The types that the UI needs do not depend on the system's MIME
// tables.
func kind(name string) string {
	switch path.Ext(name) {
	case ".js":
		return "text/javascript; charset=utf-8"
	case ".css":
		return "text/css; charset=utf-8"
	case ".html":
		return "text/html; charset=utf-8"
	case ".svg":
		return "image/svg+xml"
	default:
		if k := mime.TypeByExtension(path.Ext(name)); k != "" {
			return k
		}
		return "text/plain; charset=utf-8"
	}
}
