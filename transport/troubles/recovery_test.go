package troubles

import (
	"fmt"
	"regexp"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"

	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestRecoveryAdvice(t *testing.T) {
	const database, peer = `findings {participant: "orders" commits: 5 newest_txid: "T" lost_since {}}`, `findings {node: "n1" index: 9 term: 2}`
	stale := fmt.Sprintf("%q", participants.ErrStaleEpoch)
	for _, c := range []struct{ view, want, not string }{
		{`status {lost_log {halted: true ` + database + `} restoration {keys_lost: true}}`,
			`^..lost-log halted .*orders has at least 5 commits since 1970.* T\..*cluster recover.*snapshot restore.*dismiss`, "Nothing is lost|accept-keys|Start n1"},
		{`status {lost_log {halted: true ` + database + peer + `}}`, "entry 9 of term 2.*directory of n1", "snapshot restore|Start n1"},
		{`status {lost_log {` + peer + `}}`, "^..lost-log running .*on_lost_log", "halted|Start n1"},
		{`status {lost_log {findings {participant: "orders" commits: 1 stray: true}}}`, "Start n1.*lost-log orders .*keeps working", "Stop all"},
		{`status {lost_log {unread {participant: "orders" error: "connection refused"}}}`, "^..unread orders .*refused.*once decree can read it.*dismiss unread", "lost-log|resume"},
		{`status {lost_log {unread {participant: "orders" paused: true}}}`, "^..unread orders .*participant resume orders.*dismiss unread", "lost-log"},
		{`status {lost_log {unread {participant: "orders" shared: true} ` + database + `}}`, "^..lost-log running Another copy.*dismiss lost-log --force", "on_lost_log|dismiss unread"},
		{`loads {participant: "orders" recent_failures: 9 recent_error: ` + stale + `}`, "^..fenced orders .*cluster recover", "lost-log"},
		{`loads {participant: "orders" last_error: ` + stale + `}`, "Start n1", "fenced"},
		{`status {restoration {keys_lost: true scans {participant: "orders" state: SCAN_STATE_PENDING reason: "down"}}}`, `waiting for orders \(down\)`, "accept-keys"},
		{`status {restoration {keys_lost: true scans {participant: "orders" state: SCAN_STATE_INCOMPLETE}}}`, "incomplete at orders.*accept-keys", "waiting"},
		{`status {restoration {keys_lost: true scan_complete: true}}`, "only if they write to a database", "restore keys|accept-keys"},
		{`status {restoration {reconciled: true unasked {participant: "stock" reason: "down"}}}`, "reconcile stock .*cannot ask stock.*dismiss reconcile", "is asking"},
		{`status {restoration {unasked {participant: "stock"}}}`, "is asking stock", "reconcile"},
		{`status {restoration {services: "cards"}}`, "Start n1", "reconcile"},
		{`status {horizon {seconds: 1000} health {backups {last_verified {seconds: 1400}}}}`, "Shorten backup_interval", "lost-log"},
		{`status {horizon {seconds: 1000} health {backups {last_verified {seconds: 2000}}}}`, "Start n1", "backup_interval"},
	} {
		var v decreev1.View
		if err := prototext.Unmarshal([]byte(c.view), &v); err != nil {
			t.Fatal(err)
		}
		others := append(Clients(v.GetStatus(), nil, nil), Nodes([]string{"n1 (a:1)"}))
		got := fmt.Sprint(WithRecovery(v.GetStatus(), v.GetLoads(), others), RecoveryNotes(v.GetStatus()))
		if !regexp.MustCompile(c.want).MatchString(got) || regexp.MustCompile(c.not).MatchString(got) {
			t.Errorf("%s:\n%s\nwant %q without %q", c.view, got, c.want, c.not)
		}
	}
}
