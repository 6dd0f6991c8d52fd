# The JSON face of the API. The mapping stands here and not in the .proto files,
# so that those need nothing but protobuf's own types.
# The server reads its routes from openapi.json, which is generated from this file.
type: google.api.Service
config_version: 3
http:
  rules:
    - {selector: decree.v1.Transactions.Submit, post: /v1/transactions, body: "*"}
    - {selector: decree.v1.Transactions.Begin, post: "/v1/transactions:begin", body: "*"}
    - {selector: decree.v1.Transactions.Enlist, post: "/v1/transactions/{txid}:enlist", body: "*"}
    - {selector: decree.v1.Transactions.Commit, post: "/v1/transactions/{txid}:commit", body: "*"}
    - {selector: decree.v1.Transactions.Abort, post: "/v1/transactions/{txid}:abort", body: "*",
       additional_bindings: [{post: "/v1/transactions:abort", body: "*"}]}
    - {selector: decree.v1.Transactions.Inquire, post: "/v1/transactions/{txid}:inquire", body: "*",
       additional_bindings: [{post: "/v1/transactions:inquire", body: "*"}]}
    - {selector: decree.v1.Transactions.Get, get: "/v1/transactions/{txid}"}
    - {selector: decree.v1.Transactions.List, get: /v1/transactions}
    - {selector: decree.v1.Transactions.Watch, get: "/v1/transactions:watch"}
    - {selector: decree.v1.Reads.Read, post: /v1/reads, body: "*"}
    - {selector: decree.v1.XA.RecoverBranches, post: "/v1/xa/{participant}:recover", body: "*"}
    - {selector: decree.v1.XA.AcknowledgeBranches, post: "/v1/xa/{participant}:acknowledge", body: "*"}
    - {selector: decree.v1.Timelines.GetTimeline, get: "/v1/transactions/{txid}/timeline"}
    - {selector: decree.v1.Verdicts.ListVerdicts, get: /v1/verdicts}
    - {selector: decree.v1.Live.Look, get: /v1/live}
    - {selector: decree.v1.Live.WatchCluster, get: "/v1/live:watch"}
    - {selector: decree.v1.Participants.Put, put: "/v1/participants/{participant.name}", body: participant}
    - {selector: decree.v1.Participants.Get, get: "/v1/participants/{name}"}
    - {selector: decree.v1.Participants.List, get: /v1/participants}
    - {selector: decree.v1.Participants.Delete, delete: "/v1/participants/{name}"}
    - {selector: decree.v1.Participants.Check, post: "/v1/participants/{name}:check", body: "*"}
    - {selector: decree.v1.Commits.Verify, post: "/v1/participants/{name}:verify", body: "*"}
    - {selector: decree.v1.Maintenance.Pause, post: "/v1/participants/{name}:pause", body: "*"}
    - {selector: decree.v1.Maintenance.Resume, post: "/v1/participants/{name}:resume", body: "*"}
    - {selector: decree.v1.Failovers.AcceptServer, post: "/v1/participants/{name}:acceptServer", body: "*"}
    - {selector: decree.v1.Cluster.Status, get: /v1/cluster}
    - {selector: decree.v1.Cluster.AddNode, post: /v1/cluster/nodes, body: "*"}
    - {selector: decree.v1.Cluster.RemoveNode, delete: "/v1/cluster/nodes/{id}"}
    - {selector: decree.v1.Cluster.TransferLeadership, post: "/v1/cluster:transferLeadership", body: "*"}
    - {selector: decree.v1.Operations.ListAudit, get: /v1/audit}
    - {selector: decree.v1.Operations.ExamineBranch, post: "/v1/transactions/{txid}/branches/{branch}:examine", body: "*"}
    - {selector: decree.v1.Operations.ResolveBranch, post: "/v1/transactions/{txid}/branches/{branch}:resolve", body: "*"}
    - {selector: decree.v1.Deliveries.ListDeliveries, get: /v1/deliveries}
    - {selector: decree.v1.Deliveries.GetDelivery, get: "/v1/transactions/{txid}/branches/{branch}/delivery"}
    - {selector: decree.v1.Deliveries.UpdateDeliveries, post: "/v1/deliveries:update", body: "*"}
