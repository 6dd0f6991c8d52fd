# /etc/decree/decree.yaml for n1, one of three nodes. "decree server --help" lists every
# setting, and "decree config check" reports every error.
node_id: n1
data_dir: /var/lib/decree

# Use the same list on every node.
peers: n1=10.0.0.1:7301,n2=10.0.0.2:7301,n3=10.0.0.3:7301
# A node that has lost its disk rejoins without an operator.
auto_admit: true

raft_addr: 10.0.0.1:7301
grpc_addr: 10.0.0.1:7101
http_addr: 10.0.0.1:7201

# decree cert ca; decree cert issue node n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3
tls_cert: /etc/decree/certs/node-n1.pem
tls_key: /etc/decree/certs/node-n1.key
tls_ca: /etc/decree/certs/ca.pem
