package main

// What HTTP has beside the messages.

// keyHeader is a parameter of Submit.
var keyHeader = of(
	"name", "Idempotency-Key", "in", "header",
	"description", "The idempotency key. Send either this header or the field `key`. It cannot be combined with a `txid`.",
	"schema", of("type", "string", "maxLength", 255),
	"example", "order-4711",
)

// callIDHeader is a header of Enlist.
var callIDHeader = of(
	"name", "Decree-Call-Id", "in", "header",
	"description", "The default for the field `call_id`.",
	"schema", of("type", "string", "maxLength", 64),
)

// appendHeader is a header of Enlist.
var appendHeader = of(
	"name", "Decree-Append", "in", "header",
	"description", "The default for the field `append`.",
	"schema", of("type", "boolean"),
)

// replayedHeader is a header of Submit's response.
var replayedHeader = of("Idempotent-Replayed", of(
	"description", "Present if the response has `replayed`.",
	"schema", of("type", "string", "enum", []string{"true"}),
))

// transfer is an example of a submission.
var transfer = of("branches", []object{
	of("participant", "bank-a", "json", of("ops", []object{of("op", "add", "key", "alice", "amount", -30, "min", 0)})),
	of("participant", "bank-b", "json", of("ops", []object{of("op", "add", "key", "bob", "amount", 30)})),
})

// result is what a branch answered, and results those of all, by participant.
var (
	result  = of("description", "A result that is not JSON is encoded in base64.")
	results = of("type", "object", "additionalProperties", result)
)

var outcomes = []string{"committed", "aborted", "undecided"}

const damageText = "Present if a branch ended contrary to the outcome, or may have: for example, a payment provider refused the capture of a committed order. " +
	"Do not treat the transaction as a success and do not retry it. An operator must repair the data."

// summary are the fields with which an answer about a transaction begins. Those without a value
// are left out.
func (s schemas) summary() object {
	code, state, receipt := s.enums["AbortCode"], s.enums["State"], s.enums["Receipt"]
	reason := s.add("Reason", func() object {
		return of("type", "object", "description", "Why a transaction was aborted.", "required", []string{"code", "retry"}, "properties", of(
			"code", wordsOf(code, code.Values[1:]),
			"participant", of("type", "string"),
			"detail", of("type", "string", "description", "A human-readable explanation."),
			"retry", of("type", "boolean", "description", "True if the cause was transient, such as a lock conflict, a timeout or an unavailable participant, so the same branches may commit if you submit them again. False means a permanent refusal, or that `no_rerun` is set."),
			"values", of("type", "object", "description", "The values that the participant returned with its no vote, such as the message of a declined payment."),
			"no_rerun", of("type", "boolean", "description", "True if a branch that is prepared last, such as a card authorization, may have taken effect before the abort. decree undoes it, but another run would repeat it, so do not run the work again automatically."),
		))
	})
	return of(
		"outcome", of("type", "string", "description", "The decision, which never changes once it is made. Check `damage` before you act on it: a commit has taken effect in every branch only if there is no damage and every participant has acknowledged it (see `owed` or `state`).", "enum", outcomes),
		"txid", of("type", "string"),
		"state", wordsOf(state, state.Values[1:]),
		"key", of("type", "string", "description", "The idempotency key that the transaction was submitted with."),
		"results", append(of("description", "The results that the branches returned, by participant name."), results...),
		"value", of("description", "The value that the client stored with the commit."),
		"reason", reason,
		"damage", describe(damageText, wordsOf(receipt, receipt.Values[2:])),
		"owed", of("type", "array", "description", "Participants that have not acknowledged the decision yet. decree keeps delivering it, and they can still report `damage`. Repeat the request later to learn the final result.", "items", of("type", "string")),
		"replayed", of("type", "boolean", "description", "True if an earlier request with the same key or txid started this transaction. That can be an earlier attempt of this same request, which the node retried after a failover."),
	)
}

var errorSchema = of("type", "object", "required", []string{"code", "reason", "message"}, "properties", of(
	"code", of("type", "string", "description", "The gRPC status, such as NOT_FOUND."),
	"reason", of("type", "string", "description", "A stable, machine-readable error code."),
	"message", of("type", "string", "description", "A human-readable error message."),
	"txid", of("type", "string", "description", "The transaction that the request was about. After OUTCOME_UNKNOWN, query its outcome, or submit it again with this txid or its key."),
	"participant", of("type", "string", "description", "With READ_UNAVAILABLE and READ_REJECTED, the participant that caused the error, if one did."),
	"first_txid", of("type", "string", "description", "With KEY_REUSED, the transaction of the request that first used the key, if the caller may see it. With KEYS_LOST, a forgotten transaction that has the hash of the key, if there is one."),
	"first_outcome", of("type", "string", "description", "The outcome of `first_txid`. Read that transaction for its results and damage.", "enum", outcomes),
	"values", of("type", "object", "description", "With TRANSACTION_ABORTED, the values that the branch of this early prepare returned with its no vote."),
	"retry_after", of("type", "string", "description", "When to try again, as in the header Retry-After."),
	"violations", of("type", "array", "description", "Every validation error in the request.", "items", of(
		"type", "object", "required", []string{"field", "description"}, "properties", of(
			"field", of("type", "string", "description", "The path of the invalid field, such as branches[0].participant."),
			"description", of("type", "string"),
		),
	)),
))

// nodePaths are served by each node for itself, to everybody.
var nodePaths = object{
	{"/healthz", of("get", health("Health", "Checks that the node is running", "`serving`, or `removed` if the node is no longer a member", ref("Error")))},
	{"/readyz", of("get", health("Ready", "Checks that the node is ready for requests: it knows the leader and has caught up with it", "`ready`", readiness))},
	{"/v1/openapi.json", of("get", of(
		"operationId", "Node_OpenAPI", "tags", []string{"Node"}, "summary", "Returns this OpenAPI document", "security", []object{},
		"responses", of("200", of("description", "OpenAPI 3.1.", "content", jsonOf(of("type", "object")))),
	))},
}

var readiness = of("type", "object", "required", []string{"status"}, "properties", of(
	"status", of("type", "string"), "leader", of("type", "string"), "reason", of("type", "string"),
))

func health(name, summary, well string, ill object) object {
	return of("operationId", "Node_"+name, "tags", []string{"Node"}, "summary", summary, "security", []object{}, "responses", of(
		"200", of("description", "The check passed, with the status "+well+".", "content", jsonOf(readiness)),
		"503", of("description", "The check failed.", "content", jsonOf(ill)),
	))
}
