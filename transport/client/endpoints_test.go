package client

import "testing"

func TestEndpointForms(t *testing.T) {
	for _, tt := range []struct {
		endpoint, token string
		want            string // empty for an error
		useTLS          bool
	}{
		{"a:1", "", "a:1", false},
		{"a:1", "t", "a:1", true},
		{"http:7101", "", "http:7101", false},
		{"unix:///run/decree.sock", "", "unix:///run/decree.sock", false},
		{"http://a:1/", "", "a:1", false},
		{"http://a", "", "a:80", false},
		{"HTTPS://a", "", "a:443", true},
		{"https://[::1]:1", "t", "[::1]:1", true},
		{"http://a:1", "t", "", false},
		{"http://a:1/v1", "", "", false},
		{"http://a:b", "", "", false},
		{"https://", "", "", false},
		{"ftp://a:1", "", "", false},
		{"a", "", "", false},
	} {
		got, useTLS, err := parseEndpoint(tt.endpoint, Security{Token: tt.token})
		if got != tt.want || useTLS != tt.useTLS || (err != nil) != (tt.want == "") {
			t.Errorf("%+v: got %q, %t, %v", tt, got, useTLS, err)
		}
	}
}
