openapi: 3.1.0
info:
  title: decree participant
  version: 1.1.0
  summary: The API that a service implements to take part in decree's transactions.
  description: |
    A service that implements these operations can be a participant in
    [decree](https://github.com/decree-tx/decree)'s transactions. Register it with
    its base URL. decree appends the name of each operation to that URL:

        decree participant put orders --driver http \
          --config '{"url": "https://orders.internal/decree", "token": "file:/run/secrets/orders"}'

    ## Valid responses

    A response is valid only if its status is 200 or 409, its content type is
    `application/json`, and its body is one of those described here. decree treats
    everything else as an unknown outcome: any other status, a redirect (which it
    never follows), another content type, and a body that is truncated, contradicts
    itself or exceeds 64 KiB (1 MiB for a page of a list). After an unknown outcome
    of a prepare, decree aborts the transaction. It retries a commit or an abort
    until it gets a valid response, however long that takes.

    ## Requirements

    A branch is identified by `cluster`, `txid` and `branch` together.

    1. After voting `commit`, the service keeps the branch prepared through crashes
       until the commit or abort arrives, with no time limit. The branch's changes
       are not visible in the meantime.
    2. A repeated prepare returns the same vote and result, and has no further
       effect. If its `digest` differs, the service votes `abort` and keeps the
       first content prepared.
    3. An aborted branch stays aborted. The service records the abort of an unknown
       branch, and rejects a prepare of that branch if one arrives later.
    4. If a commit finds no prepared branch, the service responds `committed` only
       when it has a durable record of an earlier commit. Otherwise it responds with
       the heuristic `abort`, and the branch stays aborted.
    5. The service durably stores the highest `epoch` of each cluster. It rejects a
       prepare, commit or abort with a lower epoch as `stale_epoch`, and changes
       nothing.
    6. The service durably stores the highest `horizon_ms` of each cluster. It never
       prepares a new branch whose txid is older than that, and deletes records only
       of finished branches whose txid is older. The first 48 bits of a txid (its
       first twelve hexadecimal digits) are its creation time, in milliseconds since
       1970.
    7. The service responds only after the state that it reports is durable.

    Requests may be duplicated, delayed and concurrent. Ignore unknown fields: later
    versions of this API may add fields, but will not change existing ones.
servers:
  - url: "{url}"
    description: The registered URL of the service, without user information, query or fragment.
    variables:
      url:
        default: https://orders.internal/decree
security:
  - bearer: []
  - mutualTLS: []
  - {}
tags:
  - name: transaction
    description: Required operations.
  - name: recovery
    description: Optional operations, which make decree faster and let it clean up orphaned branches.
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
                  summary: Prepared, with a result for the client
                  value: {vote: commit, result: {id: 17}}
                read_only:
                  summary: Nothing is kept; neither commit nor abort need follow
                  value: {vote: read_only}
        "409":
          description: The branch was rejected and left no changes, or the caller's epoch is stale.
          content:
            application/json:
              schema:
                oneOf:
                  - $ref: "#/components/schemas/VoteAnswer"
                  - $ref: "#/components/schemas/ErrorAnswer"
              examples:
                abort:
                  summary: A permanent rejection
                  value: {vote: abort, reason: the balance of alice is 12}
                conflict:
                  summary: A rejection that can be retried in another transaction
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
          description: The branch is durably committed, by this request or an earlier one.
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/StatusAnswer"
              examples:
                committed:
                  value: {status: committed}
        "409":
          description: |
            The branch was aborted, its outcome is unknown, or the caller's epoch is stale.
            The first two are damage, which decree reports to operators and does not retry.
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
                  summary: Its outcome is unknown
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
          description: The branch is durably aborted, even if the service did not know it before.
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/StatusAnswer"
              examples:
                aborted:
                  value: {status: aborted}
        "409":
          description: |
            The branch was committed, its outcome is unknown, or the caller's epoch is stale.
            The first two are damage, as for a commit.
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
                  summary: Its outcome is unknown
                  value: {heuristic: hazard}
                stale_epoch:
                  $ref: "#/components/examples/StaleEpoch"
        default:
          $ref: "#/components/responses/Unknown"
  /status:
    post:
      operationId: status
      tags: [recovery]
      summary: Report the status of a branch.
      description: |
        Optional. This operation is read-only and accepts callers of any epoch. A service
        that does not implement it responds with 404, 405 or 501.
      requestBody:
        $ref: "#/components/requestBodies/Branch"
      responses:
        "200":
          description: The durably recorded status.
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
        Optional. A service that cannot list all such branches responds with 404, 405 or
        501. decree then sends it a prepare only after the transaction is replicated, which
        costs a round trip, and cannot find branches of transactions that are not in its log.

        A branch that stays prepared during the whole listing must appear on one of its
        pages. Sorting by name and using the last name as the cursor achieves that.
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
      description: The token that the registration refers to, over TLS 1.2 or 1.3.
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
        Any other response is an unknown outcome. Use one when the service is temporarily
        unable to respond. If the body is an error, decree shows its text to operators.
      content:
        application/json:
          schema:
            $ref: "#/components/schemas/ErrorAnswer"
          examples:
            invalid_request:
              value: {error: invalid_request, detail: "txid: missing"}
            unauthenticated:
              value: {error: unauthenticated, detail: missing or invalid bearer token}
            unsupported:
              value: {error: unsupported}
            unavailable:
              value: {error: unavailable, detail: the database is down}
            internal:
              value: {error: internal, detail: the disk is full}
  examples:
    StaleEpoch:
      summary: The cluster has a newer leader
      value: {error: stale_epoch, detail: "got epoch 6, but the latest is 7"}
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
      description: Exactly one of payload and payload_base64 is set.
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
            The payload that the application sent to decree, if it is JSON. Numbers keep all
            their digits.
        payload_base64:
          type: string
          contentEncoding: base64
          description: The payload that the application sent to decree, if it is not JSON.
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
          description: The requested page size. decree accepts a larger page of up to 1 MiB.
        cursor:
          type: string
          maxLength: 1024
          description: The next_cursor of the previous page. It is absent in the first request.
    VoteAnswer:
      type: object
      required: [vote]
      properties:
        vote:
          enum: [commit, read_only, abort]
          description: commit and read_only with 200 only, abort with 409 only.
        result:
          description: |
            Any JSON value to return to the client when the transaction commits, such as a
            generated id or a new balance. Numbers keep all their digits. decree
            stores at most 4 KiB for a branch and 16 KiB for a transaction. If a result does
            not fit, the transaction aborts.
            null means no result. An abort vote has no result.
        result_base64:
          type: string
          contentEncoding: base64
          description: A result that is not JSON. Set at most one of the two result fields.
        reason:
          $ref: "#/components/schemas/Text"
        retry:
          type: boolean
          description: |
            With an abort vote, true means that the cause is temporary, such as a lock, a conflict
            or an earlier abort. decree then retries a request that has an idempotency key in a new
            transaction. Otherwise the rejection is permanent, as for insufficient funds.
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
            The branch's actual outcome, which must differ from the decision, or hazard if the
            outcome is unknown.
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
            decree acts only on stale_epoch with status 409. All other values are informational.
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
