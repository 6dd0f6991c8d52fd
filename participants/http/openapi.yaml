openapi: 3.1.0
info:
  title: decree participant
  version: 1.1.0
  summary: What a service answers to take part in decree's transactions.
  description: |
    A service that answers these five operations can be one of the participants
    of a transaction that [decree](https://github.com/decree-tx/decree) makes
    atomic. Register it with its url, to which the operations' names are appended:

        decree participant put orders --driver http \
          --config '{"url": "https://orders.internal/decree", "token": "file:/run/secrets/orders"}'

    ## What is an answer

    Only 200 and 409 with one of the bodies described here, in full and of type
    `application/json`. Everything else means "not known": any other status, a
    redirect (never followed), another content type, a body that is longer than
    64 KiB (a page of a list: 1 MiB), cut short, or that says more than one thing.
    An unknown answer to a prepare counts as no, and the branch is aborted; a
    commit or an abort is sent again until it is answered, however long that takes.

    ## What a service promises

    A branch is named by `cluster`, `txid` and `branch` together.

    1. A branch that was voted `commit` is prepared: it survives a crash, and it
       waits for its commit or abort without a time limit. Nobody sees its changes.
    2. The same branch prepared again gives the same vote, the same result and one
       effect. With another `digest` it is voted `abort`, and the first content stays
       prepared.
    3. A branch that was aborted stays aborted. An abort of a branch that is not
       known is remembered, and refuses a prepare that arrives later.
    4. A commit that finds no prepared branch is answered with `committed` only on
       durable proof that it was committed before, and otherwise with the heuristic
       `abort`; the branch then stays aborted.
    5. The highest `epoch` heard from a cluster is kept, durably, and a prepare,
       commit or abort with a lower one is refused with `stale_epoch` and changes
       nothing.
    6. The highest `horizon_ms` heard from a cluster is kept, durably. A txid that
       was made before it is never prepared anew, and only branches that have ended
       and whose txid lies before it may be forgotten. The first 48 bits of a txid,
       its first twelve hexadecimal digits, are the time it was made at, in
       milliseconds since 1970.
    7. Each answer is given only once what it says is durable.

    Requests may arrive twice, late, and several at once. Unknown fields are to be
    ignored: later versions of this interface may add some, and will not change
    what is here.
servers:
  - url: "{url}"
    description: The service, as it is registered. It has no user, query or fragment.
    variables:
      url:
        default: https://orders.internal/decree
security:
  - bearer: []
  - mutualTLS: []
  - {}
tags:
  - name: transaction
    description: What every service answers.
  - name: recovery
    description: What a service may leave out; decree is faster, and can clean up, where it is there.
paths:
  /prepare:
    post:
      operationId: prepare
      tags: [transaction]
      summary: Stage a branch durably and vote.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/PrepareRequest"
            examples:
              json:
                summary: A payload that is JSON
                value:
                  cluster: bank-eu
                  txid: 01960f2e-8a00-7c3d-9e5f-1b2a3c4d5e6f
                  branch: 1
                  epoch: 7
                  horizon_ms: 1744000000000
                  digest: 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08
                  payload: {counter: alice, add: -30}
              bytes:
                summary: A payload that is not JSON
                value:
                  cluster: bank-eu
                  txid: 01960f2e-8a00-7c3d-9e5f-1b2a3c4d5e6f
                  branch: 2
                  epoch: 7
                  horizon_ms: 0
                  digest: 60303ae22b998861bce3b28f33eec1be758a213c86c93c076dbe9f558c11c752
                  payload_base64: /9j/4AAQ
      responses:
        "200":
          description: The branch is prepared, or has nothing to do.
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/VoteAnswer"
              examples:
                commit:
                  summary: Prepared, and waiting for the decision
                  value: {vote: commit}
                result:
                  summary: The same, with what the client is told once the transaction has committed
                  value: {vote: commit, result: {id: 17}}
                read_only:
                  summary: Nothing is kept; neither commit nor abort need follow
                  value: {vote: read_only}
        "409":
          description: Nothing was kept, nor will be; or the caller's epoch is over.
          content:
            application/json:
              schema:
                oneOf:
                  - $ref: "#/components/schemas/VoteAnswer"
                  - $ref: "#/components/schemas/ErrorAnswer"
              examples:
                abort:
                  summary: A no for good
                  value: {vote: abort, reason: the balance of alice is 12}
                conflict:
                  summary: A no that may be a yes in another transaction
                  value: {vote: abort, reason: another transaction holds alice, retry: true}
                stale_epoch:
                  $ref: "#/components/examples/StaleEpoch"
        default:
          $ref: "#/components/responses/Unknown"
  /commit:
    post:
      operationId: commit
      tags: [transaction]
      summary: Make the changes of a prepared branch visible.
      requestBody:
        $ref: "#/components/requestBodies/Branch"
      responses:
        "200":
          description: The branch is committed, durably, now or before.
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/StatusAnswer"
              examples:
                committed:
                  value: {status: committed}
        "409":
          description: |
            The branch ended otherwise, or nobody can tell how. This is damage: it is
            shown to the operators and never asked again. Or the caller's epoch is over.
          content:
            application/json:
              schema:
                oneOf:
                  - $ref: "#/components/schemas/HeuristicAnswer"
                  - $ref: "#/components/schemas/ErrorAnswer"
              examples:
                abort:
                  summary: It was aborted, or there is no trace of it
                  value: {heuristic: abort, detail: an operator rolled it back}
                hazard:
                  summary: What became of it cannot be known
                  value: {heuristic: hazard, detail: it was restored from a backup}
                stale_epoch:
                  $ref: "#/components/examples/StaleEpoch"
        default:
          $ref: "#/components/responses/Unknown"
  /abort:
    post:
      operationId: abort
      tags: [transaction]
      summary: Undo a branch, and refuse to prepare it from now on.
      requestBody:
        $ref: "#/components/requestBodies/Branch"
      responses:
        "200":
          description: The branch is aborted, durably, now or before, whether it was known or not.
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/StatusAnswer"
              examples:
                aborted:
                  value: {status: aborted}
        "409":
          description: |
            The branch was committed, or nobody can tell how it ended. This is damage, as
            at commit. Or the caller's epoch is over.
          content:
            application/json:
              schema:
                oneOf:
                  - $ref: "#/components/schemas/HeuristicAnswer"
                  - $ref: "#/components/schemas/ErrorAnswer"
              examples:
                commit:
                  summary: It was committed
                  value: {heuristic: commit, detail: an operator committed it}
                hazard:
                  summary: What became of it cannot be known
                  value: {heuristic: hazard}
                stale_epoch:
                  $ref: "#/components/examples/StaleEpoch"
        default:
          $ref: "#/components/responses/Unknown"
  /status:
    post:
      operationId: status
      tags: [recovery]
      summary: Tell what became of a branch.
      description: |
        Optional. It changes nothing, and answers callers of any epoch. A service that
        cannot prove what became of a branch answers 404, 405 or 501.
      requestBody:
        $ref: "#/components/requestBodies/Branch"
      responses:
        "200":
          description: What is on record, durably.
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/StatusAnswer"
              examples:
                unknown:
                  value: {status: unknown}
                prepared:
                  value: {status: prepared}
                committed:
                  value: {status: committed}
                aborted:
                  value: {status: aborted}
        default:
          $ref: "#/components/responses/Unknown"
  /recover:
    post:
      operationId: recover
      tags: [recovery]
      summary: List the branches of a cluster that are prepared and wait for their decision.
      description: |
        Optional. A service that cannot list every such branch answers 404, 405 or 501;
        its prepares then leave only once their transaction is replicated, which costs
        a round trip, and nobody finds what it still holds for a transaction that was
        never logged.

        A branch that is prepared from before the first page is asked for until after
        the last one is answered must be on one of them. Pages in the order of names,
        with the last name as cursor, do that.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/RecoverRequest"
            examples:
              first:
                summary: The first page
                value: {cluster: bank-eu, limit: 1000}
              next:
                summary: The page after that
                value: {cluster: bank-eu, limit: 1000, cursor: 01960f2e-8a00-7c3d-9e5f-1b2a3c4d5e6f/1}
      responses:
        "200":
          description: One page.
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/RecoverAnswer"
              examples:
                full:
                  summary: A page that others follow
                  value:
                    branches: [{txid: 01960f2e-8a00-7c3d-9e5f-1b2a3c4d5e6f, branch: 1}]
                    next_cursor: 01960f2e-8a00-7c3d-9e5f-1b2a3c4d5e6f/1
                last:
                  summary: The last page
                  value: {branches: []}
        default:
          $ref: "#/components/responses/Unknown"
components:
  securitySchemes:
    bearer:
      type: http
      scheme: bearer
      description: The token that the registration refers to, over TLS 1.3.
    mutualTLS:
      type: mutualTLS
      description: The certificate that the registration refers to.
  requestBodies:
    Branch:
      required: true
      content:
        application/json:
          schema:
            $ref: "#/components/schemas/BranchRequest"
          examples:
            branch:
              value:
                cluster: bank-eu
                txid: 01960f2e-8a00-7c3d-9e5f-1b2a3c4d5e6f
                branch: 1
                epoch: 7
                horizon_ms: 1744000000000
  responses:
    Unknown:
      description: |
        Not known, whatever the status code and the body. This is how a service says
        that it cannot answer now. Where the body is an error, its text is shown to
        operators.
      content:
        application/json:
          schema:
            $ref: "#/components/schemas/ErrorAnswer"
          examples:
            invalid_request:
              value: {error: invalid_request, detail: "txid: missing"}
            unauthenticated:
              value: {error: unauthenticated, detail: want a bearer token that is taken here}
            unsupported:
              value: {error: unsupported}
            unavailable:
              value: {error: unavailable, detail: the database is down}
            internal:
              value: {error: internal, detail: the disk is full}
  examples:
    StaleEpoch:
      summary: Another leader drives the cluster's transactions by now
      value: {error: stale_epoch, detail: "epoch 6, heard of 7"}
  schemas:
    BranchRequest:
      type: object
      required: [cluster, txid, branch, epoch, horizon_ms]
      properties:
        cluster:
          $ref: "#/components/schemas/Cluster"
        txid:
          $ref: "#/components/schemas/TxID"
        branch:
          $ref: "#/components/schemas/Number"
        epoch:
          $ref: "#/components/schemas/Epoch"
        horizon_ms:
          $ref: "#/components/schemas/HorizonMS"
    PrepareRequest:
      type: object
      description: Exactly one of payload and payload_base64 is there.
      required: [cluster, txid, branch, epoch, horizon_ms, digest]
      oneOf:
        - required: [payload]
        - required: [payload_base64]
      properties:
        cluster:
          $ref: "#/components/schemas/Cluster"
        txid:
          $ref: "#/components/schemas/TxID"
        branch:
          $ref: "#/components/schemas/Number"
        epoch:
          $ref: "#/components/schemas/Epoch"
        horizon_ms:
          $ref: "#/components/schemas/HorizonMS"
        digest:
          type: string
          pattern: "^[0-9a-f]{64}$"
          description: |
            Identifies the branch's content. It is opaque: compare it with that of the
            first prepare, and nothing else.
        payload:
          description: |
            What the application asks for, any JSON value: the payload it gave to decree,
            where that is JSON. Numbers are as it wrote them.
        payload_base64:
          type: string
          contentEncoding: base64
          description: The bytes that the application gave to decree, where they are not JSON.
    RecoverRequest:
      type: object
      required: [cluster, limit]
      properties:
        cluster:
          $ref: "#/components/schemas/Cluster"
        limit:
          type: integer
          minimum: 1
          maximum: 1000
          description: How many branches may be on the page. More are taken, as long as it has at most 1 MiB.
        cursor:
          type: string
          maxLength: 1024
          description: The next_cursor of the page before, as it was; missing for the first one.
    VoteAnswer:
      type: object
      required: [vote]
      properties:
        vote:
          enum: [commit, read_only, abort]
          description: commit and read_only with 200 only, abort with 409 only.
        result:
          description: |
            What the client is told of the branch once the transaction has committed, any
            JSON value: a generated id, a new balance. Numbers stay as they are written. decree
            stores at most 4 KiB for a branch and 16 KiB for a transaction. If a result does
            not fit, the vote still counts, the client does not get the result, and the
            leader logs a warning. null is none. Not with abort.
        result_base64:
          type: string
          contentEncoding: base64
          description: The same, for bytes that are not JSON. At most one of the two is there.
        reason:
          $ref: "#/components/schemas/Text"
        retry:
          type: boolean
          description: |
            Of abort: a lock, a conflict or an earlier abort stood in the way, and the same may
            succeed in another transaction, which decree then begins for a request that has a key.
            Missing or false, the no is for good, as where the money is not enough.
    StatusAnswer:
      type: object
      required: [status]
      properties:
        status:
          enum: [unknown, prepared, committed, aborted]
    HeuristicAnswer:
      type: object
      required: [heuristic]
      properties:
        heuristic:
          enum: [commit, abort, hazard]
          description: |
            How the branch ended, against the decision; hazard where that cannot be known.
            An answer to commit cannot be commit, nor one to abort abort.
        detail:
          $ref: "#/components/schemas/Text"
    ErrorAnswer:
      type: object
      required: [error]
      properties:
        error:
          type: string
          examples: [stale_epoch, invalid_request, unauthenticated, unsupported, unavailable, internal]
          description: |
            With 409, stale_epoch is an answer. Every other word is for people, and so is
            this one with another status.
        detail:
          $ref: "#/components/schemas/Text"
    RecoverAnswer:
      type: object
      required: [branches]
      properties:
        branches:
          type: array
          items:
            $ref: "#/components/schemas/PreparedBranch"
        next_cursor:
          type: string
          maxLength: 1024
          description: Where the next page begins; opaque; missing or empty on the last page.
    PreparedBranch:
      type: object
      required: [txid, branch]
      properties:
        txid:
          $ref: "#/components/schemas/TxID"
        branch:
          $ref: "#/components/schemas/Number"
    Cluster:
      type: string
      minLength: 1
      maxLength: 255
      description: The decree cluster that asks. Epochs and horizons are each cluster's own.
    TxID:
      type: string
      format: uuid
      pattern: "^[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$"
      description: The transaction, a UUIDv7 (RFC 9562). Ids in the order of text are in the order of time.
    Number:
      type: integer
      minimum: 1
      maximum: 256
      description: Which of the transaction's branches this is.
    Epoch:
      type: integer
      minimum: 0
      maximum: 9007199254740991
      description: The term of the leader that asks.
    HorizonMS:
      type: integer
      minimum: 0
      maximum: 9223372036854
      description: The cluster's retention horizon in milliseconds since 1970; 0 where there is none yet.
    Text:
      type: string
      description: For people. The first 512 bytes are kept; what does not print is escaped.
