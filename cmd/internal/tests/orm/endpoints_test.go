package orm

import (
	"os"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// This test is not parallel, because a new JVM's first TLS request can time out under the other tests' load.
func TestEndpointForms(t *testing.T) {
	tier.From(t, tier.Verify)
	languages := stacks("psycopg", "pg", "jdbc", "sql")
	skipIfEmpty(t, languages)
	installAll(t, languages)
	for _, scheme := range []string{"http", "https"} {
		if tier.Current() < tier.Soak && scheme == "http" { // Most other tests use plain connections.
			continue
		}
		t.Run(scheme, func(t *testing.T) {
			config := localcluster.Config{Nodes: 1}
			var paths, texts []string
			if scheme == "https" {
				config.Certs = newCertificates(t)
				paths = config.Certs.OperatorEnv()
				for _, variable := range paths {
					name, path, _ := strings.Cut(variable, "=")
					text, err := os.ReadFile(path)
					check(t, err)
					texts = append(texts, name+"="+string(text))
				}
			}
			w := startWorld(t, databases.Postgres, config)
			node, down := w.cluster.Nodes[0], ports.ForTest(t)
			for i, form := range []struct {
				name, endpoints string
				security        []string
			}{
				{"GRPCPort", node.Endpoint, paths},
				{"HTTPPort", node.HTTP, texts},
				{"URLOfGRPCPort", scheme + "://" + node.Endpoint, texts},
				{"URLOfHTTPPortInAList", down + "," + scheme + "://" + node.HTTP, paths},
			} {
				for j, s := range languages {
					if tier.Current() < tier.Soak && i/2 != j%2 { // Each language still gets both ports, and certificates as paths and as text.
						continue
					}
					t.Run(form.name+"/"+s.String(), func(t *testing.T) {
						p := w.newProgram(t, s, false)
						p.env = append(append(p.env, "DECREE_ENDPOINTS="+form.endpoints), form.security...)
						check(t, p.start())
						id := w.newID()
						p.run(t, order(id), "committed")
						w.wantRows(t, id, true)
					})
				}
			}
		})
	}
}
