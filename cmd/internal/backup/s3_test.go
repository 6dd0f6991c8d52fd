package backup

import (
	"context"
	"encoding/pem"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7"

	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

const accessKey, secretKey = "decree", "very-secret"

// variables replaces the process's environment, so that a test reaches only its own servers.
type variables map[string]string

func variablesFor(endpoint string) variables {
	return variables{"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": accessKey, "AWS_SECRET_ACCESS_KEY": secretKey + "\n"}
}

func (v variables) get(name string) string { return v[name] }

func (v variables) with(name, value string) variables {
	v = maps.Clone(v)
	v[name] = value
	return v
}

func serve(t *testing.T, handler http.HandlerFunc) string {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server.URL
}

func tempFile(t *testing.T, content []byte) string {
	path := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(path, content, 0o600))
	return path
}

func certificateFile(t *testing.T, server *httptest.Server) string {
	return tempFile(t, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
}

// objectStore is a server with the bucket "backups".
type objectStore struct {
	env   variables
	proxy http.Handler
}

func (objectStore) open(t *testing.T, env variables) *Store {
	return NewStore(Location{"backups", t.Name() + "/a b+c"}, env.get)
}

func TestSeaweedFS(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	address := &url.URL{Scheme: "http", Host: brokers.SeaweedFS(t, accessKey, secretKey).Address}
	o := objectStore{variablesFor(address.String()), httputil.NewSingleHostReverseProxy(address)}
	client, err := environment(o.env.get).client()
	must(t, err)
	poll.NoError(t, "the bucket", func() error { return client.MakeBucket(t.Context(), "backups", minio.MakeBucketOptions{}) })
	poll.NoError(t, "a volume", func() error { return NewStore(Location{Bucket: "backups"}, o.env.get).Probe(t.Context()) })
	o.test(t)
	wantError(t, o.open(t, o.env.with("AWS_SECRET_ACCESS_KEY", "wrong")).Probe(t.Context()), "SignatureDoesNotMatch")
}

// TestS3InMemory runs the same tests as TestSeaweedFS, which keeps the mock close to a real server.
func TestS3InMemory(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	m := newMemoryS3()
	objectStore{variablesFor(serve(t, m.ServeHTTP)), m}.test(t)
}

// TestVirtualHostAddressing is not parallel, because it replaces the library's transport with one that connects every
// host name to the mock.
func TestVirtualHostAddressing(t *testing.T) {
	tier.From(t, tier.CI)
	const domain = "example.com" // The certificate of httptest is also valid for its subdomains.
	m := newMemoryS3()
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		bucket, ok := strings.CutSuffix(r.Host, "."+domain)
		if !ok {
			s3Error(w, http.StatusForbidden, "SecondLevelDomainForbidden") // as in Alibaba's OSS
			return
		}
		r.URL.Path = "/" + bucket + r.URL.Path // The whole path is the key.
		m.ServeHTTP(w, r)
	}))
	defer server.Close()
	original := minio.DefaultTransport
	defer func() { minio.DefaultTransport = original }()
	minio.DefaultTransport = func(secure bool) (*http.Transport, error) {
		transport, err := original(secure)
		transport.Proxy = nil
		transport.DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, server.Listener.Addr().String())
		}
		return transport, err
	}

	env := variablesFor("https://"+domain).with("AWS_CA_BUNDLE", certificateFile(t, server))
	o := objectStore{env: env.with("AWS_S3_ADDRESSING_STYLE", "virtual")}
	for _, region := range []string{"", "eu-west-1"} { // Without a region, the library first asks for the bucket's.
		must(t, o.open(t, o.env.with("AWS_REGION", region)).Probe(t.Context()))
	}
	for _, style := range []string{"", "auto", "path"} {
		wantError(t, o.open(t, env.with("AWS_S3_ADDRESSING_STYLE", style)).Probe(t.Context()), "set AWS_S3_ADDRESSING_STYLE=virtual")
	}
	t.Run("RetentionAndRestore", o.testRetentionAndRestore)
	t.Run("Mistakes", o.testMistakes)
}

func TestAnIPAddressAlwaysHasTheBucketInThePath(t *testing.T) {
	for _, host := range []string{"127.0.0.1:9000", "[::1]"} {
		got, err := environment(variables{"AWS_S3_ADDRESSING_STYLE": "virtual"}.get).addressing(&url.URL{Host: host})
		if err != nil || got != minio.BucketLookupPath {
			t.Errorf("%s: got %v, %v", host, got, err)
		}
	}
}

func (o objectStore) test(t *testing.T) {
	must(t, o.open(t, o.env).Probe(t.Context()))
	t.Run("RetentionAndRestore", o.testRetentionAndRestore)
	t.Run("Mistakes", o.testMistakes)
	t.Run("CorruptUpload", o.testCorruptUpload)
	t.Run("HangingUpload", o.testHangingUpload)
	t.Run("PrivateCA", o.testPrivateCA)
	t.Run("WebIdentity", o.testWebIdentity)
}

// backUp takes a backup now, and keeps two.
func backUp(ctx context.Context, s *Store, state string) error {
	series := Series{Cluster: "a"}
	l := newLeader(s, series, state)
	l.Interval, l.Keep = 0, 2
	_, err := l.attempt(ctx, series)
	return err
}

func (o objectStore) testRetentionAndRestore(t *testing.T) {
	s, large := o.open(t, o.env), strings.Repeat("two parts", partBytes/8)
	for _, state := range []string{"first", "second", large} {
		must(t, backUp(t.Context(), s, state))
	}
	all, err := s.list(t.Context())
	if len(all) != 2 {
		t.Fatalf("the store has %v: %v", all, err)
	}
	second := s.at.join(all[1].name()).String()
	for source, want := range map[string]string{s.at.String() + "/": large, second: "second"} {
		var got strings.Builder
		_, err := Load(t.Context(), source, o.env.get, func(r io.Reader) error { _, err := io.Copy(&got, r); return err })
		if err != nil || got.String() != want {
			t.Errorf("%s has %.20q: %v", source, got.String(), err)
		}
	}
	must(t, s.writeText(t.Context(), all[0].name(), corruptFile(t)))
	_, err = Load(t.Context(), s.at.String(), o.env.get, ignoreState)
	wantError(t, err, "checksum mismatch")
	wantError(t, err, "the backup before it is "+second)
	_, err = Load(t.Context(), "s3://backups/"+path.Dir(t.Name()), o.env.get, ignoreState)
	wantError(t, err, "no verified backup")
}

func corruptFile(t *testing.T) string {
	file, _, _ := saved(t, 5000)
	file[2500] ^= 1
	return string(file)
}

func (o objectStore) testMistakes(t *testing.T) {
	for code, c := range map[string]struct {
		bucket string
		env    variables
	}{
		"InvalidAccessKeyId": {"backups", o.env.with("AWS_ACCESS_KEY_ID", "wrong")},
		"NoSuchBucket":       {"missing", o.env},
	} {
		for _, region := range []string{"", "us-east-1"} {
			at, env := Location{c.bucket, "prod"}, c.env.with("AWS_REGION", region)
			wantError(t, backUp(t.Context(), NewStore(at, env.get), "state"), code)
			_, err := Load(t.Context(), at.String(), env.get, ignoreState)
			wantError(t, err, code)
		}
	}
	_, err := Load(t.Context(), "s3://backups/missing.snap", o.env.get, ignoreState)
	wantError(t, err, "no verified backup")
}

func (o objectStore) testCorruptUpload(t *testing.T) {
	direct, corrupt := o.open(t, o.env), corruptFile(t)
	env := variablesFor(serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, ".snap") {
			if err := direct.writeText(r.Context(), filepath.Base(r.URL.Path), corrupt); err != nil {
				t.Error(err)
			}
		}
		o.proxy.ServeHTTP(w, r)
	}))
	wantError(t, backUp(t.Context(), o.open(t, env), "state"), "checksum mismatch")
	if all, err := direct.list(t.Context()); err != nil || len(all) > 0 {
		t.Errorf("the store has %v: %v", all, err)
	}
}

func (o objectStore) testHangingUpload(t *testing.T) {
	ctx, shutDown := context.WithCancel(t.Context())
	defer shutDown()
	env := variablesFor(serve(t, func(w http.ResponseWriter, r *http.Request) {
		if !r.URL.Query().Has("uploadId") {
			o.proxy.ServeHTTP(w, r)
			return
		}
		shutDown()
		<-t.Context().Done()
	}))
	wantError(t, backUp(ctx, o.open(t, env), strings.Repeat("x", smallBytes)), "context canceled")
	if all, err := o.open(t, o.env).list(t.Context()); err != nil || len(all) > 0 {
		t.Errorf("the store has %v: %v", all, err)
	}
}

func (o objectStore) testPrivateCA(t *testing.T) {
	server := httptest.NewTLSServer(o.proxy)
	defer server.Close()
	env := variablesFor(server.URL)
	wantError(t, backUp(t.Context(), o.open(t, env), "state"), "certificate")
	env["AWS_CA_BUNDLE"] = certificateFile(t, server)
	must(t, backUp(t.Context(), o.open(t, env), "state"))
}

// testWebIdentity uses a mock of STS that hands out the store's key.
func (o objectStore) testWebIdentity(t *testing.T) {
	const namespace = `xmlns="https://sts.amazonaws.com/doc/2011-06-15/"`
	sts := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if token := r.FormValue("WebIdentityToken"); token != "new-token" || r.FormValue("RoleArn") != "role" {
			w.WriteHeader(http.StatusBadRequest)
			fmt.Fprintf(w, `<ErrorResponse %s><Error><Code>ExpiredToken</Code><Message>%s has expired</Message></Error></ErrorResponse>`, namespace, token)
			return
		}
		fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse %s><AssumeRoleWithWebIdentityResult><Credentials>
			<AccessKeyId>%s</AccessKeyId><SecretAccessKey>%s</SecretAccessKey><Expiration>2100-01-01T00:00:00Z</Expiration>
			</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`, namespace, accessKey, secretKey)
	})
	token := tempFile(t, []byte("old-token"))
	s := o.open(t, variables{"AWS_ENDPOINT_URL": o.env["AWS_ENDPOINT_URL"], "AWS_ENDPOINT_URL_STS": sts, "AWS_ROLE_ARN": "role", "AWS_WEB_IDENTITY_TOKEN_FILE": token})
	wantError(t, backUp(t.Context(), s, "state"), "[redacted] has expired")
	must(t, os.WriteFile(token, []byte("new-token\n"), 0o600))
	must(t, backUp(t.Context(), s, "state"))
}

func TestWrongVariablesAreNamedWithoutTheirSecrets(t *testing.T) {
	endpoint := serve(t, func(http.ResponseWriter, *http.Request) { t.Error("the check sent a request") })
	valid := variablesFor(endpoint + "/")
	must(t, CheckEnvironment(valid.get))
	for _, wrong := range [][2]string{
		{"AWS_ENDPOINT_URL", strings.TrimPrefix(endpoint, "http://")},
		{"AWS_ENDPOINT_URL", strings.Replace(endpoint, "//", "//user:"+secretKey+"@", 1)},
		{"AWS_ENDPOINT_URL_S3", endpoint + "/bucket"},
		{"AWS_ENDPOINT_URL", "http:///"},
		{"AWS_S3_ADDRESSING_STYLE", "dns"},
		{"AWS_CA_BUNDLE", tempFile(t, []byte(secretKey))},
	} {
		err := CheckEnvironment(valid.with(wrong[0], wrong[1]).get)
		if wantError(t, err, wrong[0]); strings.Contains(fmt.Sprint(err), secretKey) {
			t.Errorf("the error has the secret: %v", err)
		}
	}
	wantError(t, CheckEnvironment(variables{"AWS_ENDPOINT_URL": endpoint}.get), "no credentials")
}

func TestIncompleteCredentialsAreRefused(t *testing.T) {
	endpoint := serve(t, func(http.ResponseWriter, *http.Request) { t.Error("the check sent a request") })
	keys, missing := variablesFor(endpoint), filepath.Join(t.TempDir(), "missing")
	identity := variables{"AWS_ENDPOINT_URL": endpoint, "AWS_WEB_IDENTITY_TOKEN_FILE": tempFile(t, []byte("token"))}
	must(t, CheckEnvironment(identity.get))
	for _, tt := range []struct {
		env  variables
		want string
	}{
		{keys.with("AWS_ACCESS_KEY_ID", ""), "must be set together"},
		{keys.with("AWS_SECRET_ACCESS_KEY", ""), "must be set together"},
		{keys.with("AWS_CA_BUNDLE", missing), "no such file"},
		{identity.with("AWS_WEB_IDENTITY_TOKEN_FILE", missing), "no such file"},
		{identity.with("AWS_WEB_IDENTITY_TOKEN_FILE", tempFile(t, []byte("\n"))), "the file is empty"},
		{identity.with("AWS_ENDPOINT_URL_STS", endpoint+"/sts"), "AWS_ENDPOINT_URL_STS"},
	} {
		wantError(t, NewStore(Location{Bucket: "backups"}, tt.env.get).Probe(t.Context()), tt.want)
	}
}

// This test only computes addresses, and connects to none of them.
func TestEndpointFollowsTheVariablesAndTheRegion(t *testing.T) {
	for want, env := range map[string]variables{
		"https://127.0.0.1:9000":                 {"AWS_ENDPOINT_URL": "https://127.0.0.1:9000/", "AWS_REGION": "eu-west-1"},
		"https://s3.eu-west-1.amazonaws.com":     {"AWS_DEFAULT_REGION": "eu-west-1"},
		"https://s3.cn-north-1.amazonaws.com.cn": {"AWS_REGION": "cn-north-1"},
	} {
		if got, err := environment(env.get).endpoint("s3"); err != nil || got.String() != want {
			t.Errorf("got %v, %v; want %s", got, err, want)
		}
	}
}
