#!/bin/sh
# Moves money between two banks, each order once, whatever breaks on the way.
#
# sh transfer.sh [NODE...] reads orders as "KEY PAYER PAYEE AMOUNT", one a line, and prints the
# answer to each, or "damaged TXID" if the transaction needs an operator.

[ $# -gt 0 ] || set -- http://127.0.0.1:7201 http://127.0.0.1:7202 http://127.0.0.1:7203

while read -r key payer payee amount; do
  transaction='{"branches": [
    {"participant": "bank-a", "json": {"ops": [
      {"op": "add", "key": "'$payer'", "amount": -'$amount', "min": 0}, {"op": "get", "key": "'$payer'"}]}},
    {"participant": "bank-b", "json": {"ops": [{"op": "add", "key": "'$payee'", "amount": '$amount'}]}}]}'
  while :; do
    # Where curl fails the node is gone, or its answer is lost: the next node knows.
    answer=$(curl -s -m 10 -w '%{http_code}' -H "Idempotency-Key: $key" -d "$transaction" "$1/v1/transactions") || answer=503
    case $answer in
      *'"damage":"heuristic-'*200) # only one bank may have booked it: alert an operator
        txid=${answer#*'"txid":"'}
        echo "$key damaged ${txid%%'"'*}"
        continue 2 ;;
      '{"outcome":"committed"'*'"owed":{"participants":'*200) ;; # a branch can still be lost
      '{"outcome":"aborted"'*'"retry":true'*200 | *429 | *5??) ;;
      *200) break ;; # committed everywhere, or rejected permanently
      *) printf '%s\n' "$answer" >&2; exit 1 ;; # a mistake in the request
    esac
    node=$1
    shift
    set -- "$@" "$node"
    sleep 1
  done
  printf '%s %s' "$key" "${answer%200}" # which ends the line
done
