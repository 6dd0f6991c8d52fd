package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
)

// These tests check the precedence of sources, that all errors are reported at once, and that
// unknown names are errors.

// load runs Load on flags, variables and the content of a file; no file when it
// is empty.
func load(t *testing.T, args, environ []string, file string) (Server, error) {
	t.Helper()
	flags := pflag.NewFlagSet("server", pflag.ContinueOnError)
	Register(flags)
	if file != "" {
		path := filepath.Join(t.TempDir(), "decree.yaml")
		if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
			t.Fatal(err)
		}
		args = append(args, "--config", path)
	}
	if err := flags.Parse(args); err != nil {
		t.Fatal(err)
	}
	return Load(flags, environ, []string{"DECREE_ENDPOINTS"})
}

// enough has the required settings.
var enough = []string{"--node-id", "n1", "--data-dir", "d", "--peers", "n1=127.0.0.1:7301"}

func TestVariablesOfTestSuitesAreIgnored(t *testing.T) {
	if _, err := load(t, enough, []string{"DECREE_TEST_TIER=ci"}, ""); err != nil {
		t.Error(err)
	}
	if _, err := load(t, enough, []string{"DECREE_TESTS=1"}, ""); err == nil {
		t.Error("an unknown variable was accepted")
	}
}

func TestPrecedence(t *testing.T) {
	const file = "prepare_timeout: 1s\ndelivery_timeout: 1s\nstop_timeout: 1s\n"
	environ := []string{"DECREE_PREPARE_TIMEOUT=2s", "DECREE_DELIVERY_TIMEOUT=2s", "DECREE_ENDPOINTS=x", "HOME=/"}
	got, err := load(t, append(enough, "--prepare-timeout", "3s"), environ, file)
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		source    string
		got, want time.Duration
	}{
		{"a flag wins", got.PrepareTimeout, 3 * time.Second},
		{"a variable beats the file", got.DeliveryTimeout, 2 * time.Second},
		{"the file beats the default", got.StopTimeout, time.Second},
		{"the default", got.DefaultTimeout, Default().DefaultTimeout},
	} {
		if tt.got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.source, tt.got, tt.want)
		}
	}
}

func TestConfigFileFromEnvironment(t *testing.T) {
	path := filepath.Join(t.TempDir(), "decree.yaml")
	if err := os.WriteFile(path, []byte("log_level: debug\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := load(t, enough, []string{"DECREE_CONFIG=" + path}, "")
	if err != nil || got.LogLevel != "debug" {
		t.Errorf("log level %q, error %v; want debug from the file", got.LogLevel, err)
	}
}

// TestFileSetsEverySetting sets everything in YAML, in the forms that people write.
func TestFileSetsEverySetting(t *testing.T) {
	got, err := load(t, nil, nil, `
# The first of three.
node_id: n1
data_dir: /var/lib/decree
log_store: wal
raft_addr: 0.0.0.0:7301
raft_advertise: a.example:7301
grpc_addr: 0.0.0.0:7101
grpc_advertise: a.example:7101
http_addr: ""
insecure: true
peers:
  n2: b.example:7301
  n1: a.example:7301
  n3: "[::1]:7301"
log_format: json
max_timeout: 1h30m
max_payload: 512KiB
max_unfinished: 10
disk_headroom: 1GiB
disk_reserve: 128MiB
`)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := got.Peers.String(), "n1=a.example:7301,n2=b.example:7301,n3=[::1]:7301"; got != want {
		t.Errorf("peers %s, want %s", got, want)
	}
	if got.DiskHeadroom != 1<<30 || got.DiskReserve != 128<<20 {
		t.Errorf("room on the disk: %d and %d", got.DiskHeadroom, got.DiskReserve)
	}
	if got.LogStore != "wal" {
		t.Errorf("log store %s", got.LogStore)
	}
	if got.HTTPAddr != "" || got.MaxTimeout != 90*time.Minute || got.MaxPayload != 512<<10 || got.MaxUnfinished != 10 {
		t.Errorf("read as %+v", got)
	}
}

func TestEmptyFilesSetNothing(t *testing.T) {
	for _, file := range []string{"\n", "# only a comment\n", "---\n"} {
		if _, err := load(t, enough, nil, file); err != nil {
			t.Errorf("file %q: %v", file, err)
		}
	}
}

// There is an error in each of the three sources, and a conflict between two settings.
func TestAllErrorsAreReportedAtOnce(t *testing.T) {
	_, err := load(t, append(enough, "--heartbeat-timeout", "soon", "--leader-lease", "2s"),
		[]string{"DECREE_GRPC_ADDR=7101", "DECREE_GRCP_ADDR=x"},
		"max_payload: big\nnode-id: n1\nmax_payload: 1\n")
	for _, want := range []string{
		`--heartbeat-timeout: "soon": want a duration`,
		`leader-lease: 2s: must not exceed heartbeat-timeout (500ms)`,
		`DECREE_GRPC_ADDR: "7101": expected host:port`,
		`DECREE_GRCP_ADDR: unknown setting; did you mean DECREE_GRPC_ADDR?`,
		`decree.yaml:1: max_payload: "big": expected a size`,
		`decree.yaml:2: node-id: unknown setting; did you mean node_id?`,
		`decree.yaml:3: max_payload: already set on line 1`,
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is not in: %v", want, err)
		}
	}
}

func TestInvalidSettingsAreRejected(t *testing.T) {
	tests := []struct {
		name string
		args []string
		file string
		want string // empty: no mistake
	}{
		{"no settings", []string{}, "", "node-id: missing"},
		{"no data directory", []string{"--node-id", "n1"}, "", "data-dir: missing"},
		{"neither peers nor join", []string{"--node-id", "n1", "--data-dir", "d"}, "", "peers: missing"},
		{"join alone", []string{"--node-id", "n4", "--data-dir", "d", "--join"}, "", ""},
		{"peers and join", append(enough, "--join"), "", "join: cannot be combined with peers"},
		{"bad id", append(enough, "--node-id", "1/../x"), "", "node-id: \"1/../x\": use at most 64 letters"},
		{"peers without this node", append(enough, "--node-id", "n9"), "", "does not include this node, n9"},
		{"a peer twice", append(enough, "--peers", "n1=a:1,n1=b:1"), "", "n1 is listed twice"},
		{"two peers, one address", append(enough, "--peers", "n1=a:1,n2=a:1"), "", "n1 and n2 have the same address a:1"},
		{"a peer without an address", append(enough, "--peers", "n1"), "", `"n1": expected id=host:port`},
		{"a trailing comma", append(enough, "--peers", "n1=a:1,"), "", ""},
		{"invalid port", append(enough, "--grpc-addr", "a:99999"), "", "grpc-addr: \"a:99999\": expected host:port"},
		{"wildcard address without advertise address", append(enough, "--grpc-addr", "0.0.0.0:7101"), "", "grpc-advertise: missing: other nodes cannot dial 0.0.0.0:7101"},
		{"advertise address comes from peers", append(enough, "--raft-addr", ":7301", "--insecure"), "", ""},
		{"public address without --insecure", append(enough, "--raft-addr", ":7301"), "", "insecure: without TLS, anyone who can reach raft-addr :7301 could commit or abort any transaction: set tls-cert"},
		{"two public addresses", append(enough, "--grpc-addr", "10.0.0.1:7101", "--http-addr", "[::]:80"), "", "reach grpc-addr 10.0.0.1:7101, http-addr [::]:80 could"},
		{"both insecure and TLS", append(enough, "--insecure", "--tls-cert", "c", "--tls-key", "k", "--tls-ca", "a"), "", "insecure: cannot be combined"},
		{"secured", append(enough, "--grpc-addr", "10.0.0.1:7101", "--tls-cert", "c", "--tls-key", "k", "--tls-ca", "a"), "", ""},
		{"incomplete TLS settings", append(enough, "--tls-cert", "c"), "", "tls-ca: missing: TLS requires"},
		{"tokens in plain text", append(enough, "--access-file", "f"), "", "access-file: requires tls-cert"},
		{"conflicting Raft addresses", append(enough, "--raft-advertise", "b:7301"), "", "does not match this node's address in peers, 127.0.0.1:7301"},
		{"one port twice", append(enough, "--http-addr", "127.0.0.1:7101"), "", "http-addr: 127.0.0.1:7101 is already used by grpc-addr"},
		{"profiles at loopback", append(enough, "--operator-addr", "127.0.0.1:6060"), "", ""},
		{"public profiling without operator_public", append(enough, "--operator-addr", ":6060"), "", "operator-addr: \":6060\": profiles can expose"},
		{"public profiling", append(enough, "--operator-addr", ":6060"), "operator_public: true\n", ""},
		{"profiles at the API's port", append(enough, "--operator-addr", "127.0.0.1:7101"), "", "operator-addr: 127.0.0.1:7101 is already used by grpc-addr"},
		{"a free port each", append(enough, "--http-addr", "127.0.0.1:0", "--grpc-addr", "127.0.0.1:0"), "", ""},
		{"no headroom", append(enough, "--disk-headroom", "0"), "", "disk-headroom: 0: must be greater than zero"},
		{"negative reserve", append(enough, "--disk-reserve", "-1B"), "", "disk-reserve: -1: must be greater than zero"},
		{"a log store", append(enough, "--log-store", "wal"), "", ""},
		{"unknown log store", append(enough, "--log-store", "pebble"), "", "log-store: \"pebble\": expected one of boltdb, wal"},
		{"log level", append(enough, "--log-level", "loud"), "", "log-level: \"loud\": expected one of"},
		{"negative time", append(enough, "--stop-timeout", "-1s"), "", "stop-timeout: -1s: must be greater than zero"},
		{"unknown reaction to a lost log", append(enough, "--on-lost-log", "wait"), "", "on-lost-log: "},
		{"unknown reaction to old backups", append(enough, "--on-old-backups", "halt"), "", "on-old-backups: "},
		{"no backups kept", append(enough, "--backup-keep", "0"), "", "backup-keep: 0: must be greater than zero"},
		{"no backup interval", append(enough, "--backup-interval", "0s"), "", "backup-interval: 0s: must be at least 1s"},
		{"unknown kind of store", append(enough, "--backup-to", "gs://backups"), "", "backup-to: expected a path or s3://bucket/prefix"},
		{"no bucket", append(enough, "--backup-to", "s3:///prod"), "", "bucket name cannot be empty"},
		{"credentials are not quoted", append(enough, "--backup-to", "s3://id:se/cret@backups"), "", "backup-to: expected s3://bucket/prefix without credentials"},
		{"backups in the data directory", append(enough, "--data-dir", "d", "--backup-to", "./d/b"), "", "backup-to: ./d/b is inside data-dir"},
		{"negative delay", append(enough, "--drain-delay", "-1s"), "", "drain-delay: -1s: must not be negative"},
		{"drain delay equals stop timeout", append(enough, "--drain-delay", "10s"), "", "drain-delay: 10s: must be less than stop-timeout (10s)"},
		{"zero max-unfinished", append(enough, "--max-unfinished", "0"), "", "max-unfinished: 0: must be greater than zero"},
		{"size out of range", append(enough, "--max-payload", "9999999GiB"), "", "expected a size"},
		{"a clock too fast", append(enough, "--leader-lease", "1ms"), "", "leader-lease: 1ms: must be at least 10ms"},
		{"store timeout too short", append(enough, "--store-timeout", "1ms"), "", "store-timeout: 1ms: must be at least 10ms"},
		{"retention shorter than a retry", append(enough, "--retention", "1m"), "", "retention: 1m0s: must be at least 10m"},
		{"max-payload too large", append(enough, "--max-payload", "1GiB"), "", "max-payload: 1073741824: exceeds the size limit of a transaction"},
		{"election before heartbeat", append(enough, "--election-timeout", "100ms"), "", "heartbeat-timeout: 500ms: must not exceed election-timeout"},
		{"not YAML", enough, "a: [", "decree.yaml:1: invalid YAML:"},
		{"a list at the top", enough, "- a\n", "expected one setting per line"},
		{"two documents", enough, "log_level: info\n---\nlog_level: warn\n", "expected a single YAML document"},
		{"a key without a value", enough, "log_level:\n", "log_level: has no value"},
		{"too deep", enough, "peers:\n  n1: [a]\n", "line 2: expected a single value"},
		{"extreme nesting", enough, strings.Repeat("[", 20000), "decree.yaml:1: invalid YAML:"},
		{"aliases of aliases", enough, bomb(8), "decree.yaml:9: a8: unknown setting"},
		{"file too large", enough, strings.Repeat("#", maxFile+1), "larger than 1048576 bytes"},
		{"aliases", enough, "log_level: &a info\nlog_format: *a\n", "log_format: expected a single value"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			_, err := load(t, tt.args, nil, tt.file)
			switch {
			case tt.want == "" && err != nil:
				t.Errorf("refused: %v", err)
			case tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)):
				t.Errorf("error %v, want %q in it", err, tt.want)
			}
		})
	}
}

func TestMissingFile(t *testing.T) {
	_, err := load(t, append(enough, "--config", "nowhere.yaml"), nil, "")
	if err == nil || !strings.Contains(err.Error(), "nowhere.yaml: no such file") {
		t.Errorf("error %v, want the file's name once and why", err)
	}
}

// The test checks the defaults in the help, and that only the ID, directory and peers are required.
func TestDefaultsAreShownAndValid(t *testing.T) {
	flags := pflag.NewFlagSet("server", pflag.ContinueOnError)
	Register(flags)
	for name, want := range map[string]string{
		"max-timeout": "1h", "max-payload": "1MiB", "disk-headroom": "64MiB", "heartbeat-timeout": "500ms", "join": "false", "default-timeout": "15s", "store-timeout": "10s",
	} {
		if got := flags.Lookup(name).DefValue; got != want {
			t.Errorf("--%s shows the default %q, want %q", name, got, want)
		}
	}
	if _, err := load(t, enough, nil, ""); err != nil {
		t.Errorf("the least configuration is refused: %v", err)
	}
}

func TestDisplayedValuesRoundTrip(t *testing.T) {
	c := Default()
	c.Peers = Peers{{"n1", "[::1]:1"}, {"n2", "b:2"}}
	for _, s := range c.settings() {
		before := s.value.show()
		if err := s.value.set(before); err != nil {
			t.Errorf("%s does not read what it shows: %v", s.name, err)
		}
		if after := s.value.show(); after != before {
			t.Errorf("%s shows %q after reading %q", s.name, after, before)
		}
	}
}
