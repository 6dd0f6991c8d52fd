package backup

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// requestAttempts is low so that an error is reported soon. The scheduler retries the whole backup.
const requestAttempts = 3

// ErrNoCredentials means that the environment has no credentials for S3.
var ErrNoCredentials = errors.New("no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN")

// CheckEnvironment returns the first mistake in the AWS_ variables. It sends no requests.
func CheckEnvironment(getenv func(string) string) error {
	_, err := environment(getenv).client()
	return err
}

// environment configures an S3 client from the standard AWS_ variables.
type environment func(string) string

// get ignores the line end that a secret made from a file often has.
func (e environment) get(name string) string { return strings.TrimSpace(e(name)) }

func (e environment) region() string { return cmp.Or(e.get("AWS_REGION"), e.get("AWS_DEFAULT_REGION")) }

func (e environment) client() (*minio.Client, error) {
	endpoint, err := e.endpoint("s3")
	if err != nil {
		return nil, err
	}
	transport, err := minio.DefaultTransport(true)
	if err != nil {
		return nil, err
	}
	transport.DisableKeepAlives = true // nothing closes the client
	if file := e.get("AWS_CA_BUNDLE"); file != "" {
		pem, err := os.ReadFile(file)
		if err != nil {
			return nil, fmt.Errorf("AWS_CA_BUNDLE: %w", err)
		}
		transport.TLSClientConfig.RootCAs = x509.NewCertPool()
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("AWS_CA_BUNDLE: %s contains no PEM certificate", file)
		}
	}
	lookup, err := e.addressing(endpoint)
	if err != nil {
		return nil, err
	}
	creds, err := e.credentials()
	if err != nil {
		return nil, err
	}
	return minio.New(endpoint.Host, &minio.Options{
		Creds: creds, Secure: endpoint.Scheme == "https", Region: e.region(), Transport: transport, MaxRetries: requestAttempts,
		BucketLookup: lookup,
	})
}

// addressing says whether the bucket is in the host name or in the path. The values are those of addressing_style in
// the AWS CLI. With auto, the library uses the host name only for Amazon, Google and Alibaba.
//
// Trying both would not be safe. Stores have no common error for the wrong style, and a store that expects the path
// would take the first part of the prefix for the bucket.
func (e environment) addressing(endpoint *url.URL) (minio.BucketLookupType, error) {
	switch style := e.get("AWS_S3_ADDRESSING_STYLE"); style {
	case "", "auto":
		return minio.BucketLookupAuto, nil
	case "path":
		return minio.BucketLookupPath, nil
	case "virtual":
		if net.ParseIP(endpoint.Hostname()) != nil {
			return minio.BucketLookupPath, nil // An address has no subdomains.
		}
		return minio.BucketLookupDNS, nil
	default:
		return 0, fmt.Errorf("AWS_S3_ADDRESSING_STYLE: expected auto, path or virtual, got %q", style)
	}
}

// endpoint returns the address of the service s3 or sts.
func (e environment) endpoint(service string) (*url.URL, error) {
	for _, name := range []string{"AWS_ENDPOINT_URL_" + strings.ToUpper(service), "AWS_ENDPOINT_URL"} {
		text := strings.TrimSuffix(e.get(name), "/")
		if text == "" {
			continue
		}
		u, err := url.Parse(text)
		if err != nil || u.Host == "" || text != "http://"+u.Host && text != "https://"+u.Host {
			return nil, fmt.Errorf("%s: expected a URL such as https://store.example.com:9000, without credentials or a path", name)
		}
		return u, nil
	}
	host := strings.TrimSuffix(service+"."+e.region(), ".") + ".amazonaws.com"
	if strings.HasPrefix(e.region(), "cn-") {
		host += ".cn"
	}
	return &url.URL{Scheme: "https", Host: host}, nil
}

// credentials does not use the library's chain, which hides a provider's error and continues with
// anonymous requests.
func (e environment) credentials() (*credentials.Credentials, error) {
	switch id, secret := e.get("AWS_ACCESS_KEY_ID"), e.get("AWS_SECRET_ACCESS_KEY"); {
	case id != "" && secret != "":
		return credentials.NewStaticV4(id, secret, e.get("AWS_SESSION_TOKEN")), nil
	case id != "" || secret != "":
		return nil, errors.New("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must be set together")
	case e.get("AWS_WEB_IDENTITY_TOKEN_FILE") == "":
		return nil, ErrNoCredentials
	}
	token, err := e.webToken()
	if err != nil {
		return nil, fmt.Errorf("AWS_WEB_IDENTITY_TOKEN_FILE: %w", err)
	} else if token.Token == "" {
		return nil, errors.New("AWS_WEB_IDENTITY_TOKEN_FILE: the file is empty")
	}
	sts, err := e.endpoint("sts")
	if err != nil {
		return nil, err
	}
	return credentials.New(&credentials.STSWebIdentity{STSEndpoint: sts.String(), RoleARN: e.get("AWS_ROLE_ARN"), GetWebIDTokenExpiry: e.webToken}), nil
}

func (e environment) webToken() (*credentials.WebIdentityToken, error) {
	token, err := os.ReadFile(e.get("AWS_WEB_IDENTITY_TOKEN_FILE"))
	return &credentials.WebIdentityToken{Token: strings.TrimSpace(string(token))}, err
}

// redact removes secrets from an error, because a store or a proxy may quote the request.
func (e environment) redact(text string) string {
	token, _ := e.webToken() // empty without a file
	for _, secret := range []string{e.get("AWS_SECRET_ACCESS_KEY"), e.get("AWS_SESSION_TOKEN"), token.Token} {
		if secret != "" {
			text = strings.ReplaceAll(text, secret, "[redacted]")
		}
	}
	return text
}
