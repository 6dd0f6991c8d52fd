package drivers

import "testing"

// FuzzDriverConfig checks that no participant configuration makes a driver's validation panic, and
// that validation is deterministic, so that all nodes agree.
func FuzzDriverConfig(f *testing.F) {
	for _, s := range []string{
		``, `{}`, `null`, `{"target":"127.0.0.1:7401"}`, `{"url":"https://user:pass@[::1]:1/x?y#z","token":"env:TOKEN"}`,
		`{"dsn":"env:ORDERS_DSN","catalogue":{"take":{"sql":"UPDATE t SET n = ?","params":["n"]}},"raw_sql":true}`,
		`{"dsn":"file:/etc/decree/dsn","catalogue":{}}`, `{"dsn":"postgres://a:b@c/d","catalogue":{}}`,
		`{"path":"../x"}`, `{"success_rate":0.5,"delay_max":"100ms"}`, `{"url":"http://\u0000"}`, `{"target":"unix:///x"}`,
	} {
		f.Add([]byte(s))
	}
	kinds := All()
	f.Fuzz(func(t *testing.T, config []byte) {
		for name, d := range kinds {
			first := d.Check(config)
			if second := d.Check(config); (first == nil) != (second == nil) {
				t.Fatalf("%s: %v, then %v", name, first, second)
			}
		}
	})
}
