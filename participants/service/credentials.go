package service

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants"
	httpparticipant "github.com/decree-tx/decree/participants/http"
	"github.com/decree-tx/decree/participants/internal/oauth"
)

// OAuth2 configures the client credentials grant of RFC 6749.
type OAuth2 = oauth.Config

// tokenPlaceholder replaces the token in all displayed text.
const tokenPlaceholder = "{{token}}"

// tokenInPath escapes a token for a path. It keeps slashes, because a webhook's secret can be several segments.
func tokenInPath(token string) string { return strings.ReplaceAll(url.PathEscape(token), "%2F", "/") }

// minSecretSegment is the length from which one segment of a token counts as a secret of its own.
const minSecretSegment = 8

// spellings returns the forms in which a response may repeat a token.
func spellings(token string) []string {
	if token == "" {
		return nil
	}
	all := []string{token, tokenInPath(token), url.QueryEscape(token), strings.ReplaceAll(token, "/", `\/`)}
	for segment := range strings.SplitSeq(token, "/") {
		if len(segment) >= minSecretSegment {
			all = append(all, segment)
		}
	}
	return all
}

// signingKeys reads the secrets for Standard Webhooks. There are two while one is being replaced.
func signingKeys(from participants.Reference) (keys [][]byte, err error) {
	secrets, err := from.Resolve()
	if err != nil {
		return nil, fmt.Errorf("sign: %w", err)
	}
	for secret := range strings.FieldsSeq(secrets) {
		key, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(secret, "whsec_"))
		if err != nil || len(key) == 0 {
			return nil, fmt.Errorf("sign: secret %s must be whsec_ followed by base64", from)
		}
		keys = append(keys, key)
	}
	return keys, nil
}

// sign adds the headers of Standard Webhooks. The ID is the same for every attempt, and the
// timestamp is that of this one.
func sign(r httpparticipant.Request, id string, keys [][]byte, now time.Time) {
	timestamp := strconv.FormatInt(now.Unix(), 10)
	signatures := make([]string, len(keys))
	for i, key := range keys {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(id + "." + timestamp + "."))
		mac.Write(r.Body)
		signatures[i] = "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
	}
	r.Header.Set("Webhook-Id", id)
	r.Header.Set("Webhook-Timestamp", timestamp)
	r.Header.Set("Webhook-Signature", strings.Join(signatures, " "))
}
