package webui

import (
	"fmt"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

// deadlockVictim is the timeline of a transaction that was prepared in order and then met a deadlock
// within one database. Only databases report lock waits, so the test serves it in place of the node.
const deadlockVictim = `(() => {
	const start = Date.now() - 1000;
	const at = (ms) => new Date(start + ms).toISOString();
	const stamp = (index, ms) => ({ index, epoch: 1, time: at(ms) });
	const delivered = { attempts: 1, first_attempt: at(62), last_attempt: at(62), acknowledged: at(68), receipt: "RECEIPT_DONE" };
	return {
		node: "n1", leading: true, verdict: { kind: "aborted", problem: "The transaction was aborted to end a deadlock.", lost: "", remedy: "" },
		transaction: {
			txid, state: "STATE_ABORTED", timeout: "15s", staged: stamp(10, 3), decided: stamp(11, 62), finished: stamp(12, 72),
			reason: { code: "ABORT_CODE_VOTE", branch: 2, participant: "stock", retry: true,
				detail: "deadlock: transactions were waiting for each other's locks within stock; lock rows in the same order in every branch" },
			branches: [
				{ number: 1, participant: "orders", vote: "VOTE_COMMIT", receipt: "RECEIPT_DONE" },
				{ number: 2, participant: "stock", vote: "VOTE_ABORT", receipt: "RECEIPT_DONE" }],
		},
		recordings: [{
			node: "n1", epoch: 1, begun: at(0), staging: at(0), staged: at(3), deciding: at(59), decided: at(62), delivered: at(68),
			branches: [
				{ number: 1, prepare_sent: at(0), prepares: 1, lock_wait: at(10), voted: at(26), vote: "VOTE_COMMIT", ...delivered },
				{ number: 2, held_back: at(0), prepare_sent: at(26), prepares: 1, lock_wait: at(38), ...delivered }],
		}],
	};
})()`

func TestTimelineShowsLockWaitsAndOrderedPrepares(t *testing.T) {
	t.Parallel()
	x := startNodes(t, localcluster.Config{Nodes: 1})
	g := newGallery(t, newBrowser(t), x.url(x.leader())+"/")
	id := newTxID(t)
	g.eval(fmt.Sprintf(`(() => {
		const txid = %q, timeline = JSON.stringify(%s), real = fetch;
		window.fetch = (path, options) => (path.includes("/timeline") ? Promise.resolve(new Response(timeline)) : real(path, options));
	})()`, id, deadlockVictim))
	g.at("deadlock", "#/tx/"+id)
	g.reads(".timeline .note", "aborted to end a deadlock")
	g.wants("two lock waits", `document.querySelectorAll(".timeline .wait.lock").length === 2`)
	g.wants("one ordered prepare", `document.querySelectorAll(".timeline .wait.ordered").length === 1`)
	for _, part := range []string{".legend", "table"} {
		g.reads(part, "waited for a lock")
		g.reads(part, "waited for another vote")
	}
}

func TestTransactionPageShowsWaitsAndMembers(t *testing.T) {
	t.Parallel()
	x := startNodes(t, localcluster.Config{Nodes: 1})
	g := newGallery(t, newBrowser(t), x.url(x.leader())+"/")
	waiting, batch := newTxID(t), newTxID(t)
	g.eval(fmt.Sprintf(`(() => {
		const waiting = %q, txid = %q, real = fetch, begun = new Date().toISOString();
		const answers = {
			[waiting + "/timeline?unstaged=true"]: [{
				node: "n1", leading: true, verdict: { kind: "transaction", problem: "The transaction is not in the log yet.", lost: "", remedy: "" },
				transaction: { txid: waiting, state: "STATE_PREPARING", branches: [{ number: 1, participant: "orders", waits_for: "the next batch" }] },
				recordings: [{ node: "n1", epoch: 1, begun, as_of: begun, branches: [{ number: 1, held_back: begun }] }],
			}],
			[txid + "/timeline?unstaged=true"]: [{ ...%s, members: [waiting], members_partial: true }],
		};
		window.fetch = async (path, options) => {
			const [{ transaction, verdict }] = answers[waiting + "/timeline?unstaged=true"];
			if (path === "/v1/verdicts?txids=" + waiting) return Response.json({ transactions: [transaction], verdicts: [verdict] });
			const answer = answers[path.split("/transactions/")[1]];
			return answer ? Response.json(...answer) : real(path, options);
		};
	})()`, waiting, batch, deadlockVictim))
	g.at("members", "#/tx/"+batch)
	g.reads("main li a", waiting)
	g.reads("main", "There may be more members")
	g.at("waiting", "#/tx/"+waiting)
	g.reads("table", "waits for the next batch")
	g.wants("no other reason", `!/for another vote|to vote|not sent yet|NaN/.test(document.querySelector("main").innerHTML)`)
	g.goTo("#/tx?find=" + waiting)
	g.reads(".list", "not in the log yet")
}
