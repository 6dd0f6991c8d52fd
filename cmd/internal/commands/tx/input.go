package tx

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/transport"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// branchFlags are the branches on a command line.
type branchFlags struct {
	json, bytes []string
}

// branches parses the branch flags. The error lists every problem.
func branches(env *cli.Env, f branchFlags) ([]client.Branch, error) {
	var branches []client.Branch
	var errs []error
	add := func(flag, argument string, isJSON bool) {
		participant, text, ok := strings.Cut(argument, "=")
		participant = strings.TrimSpace(participant)
		if !ok || participant == "" || strings.HasPrefix(participant, "{") {
			errs = append(errs, fmt.Errorf("--%s %s: expected participant=content", flag, argument))
			return
		}
		content, err := env.ReadArgument(text)
		branch := client.Bytes
		if err == nil && isJSON {
			branch = client.JSONText
			if _, err = input.Canonical(content); err != nil {
				err = cli.ExplainQuotes(err, text, participant+"=")
			}
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("--%s %s: %w", flag, participant, err))
			return
		}
		branches = append(branches, branch(participant, content))
	}
	for _, argument := range f.json {
		add("branch", argument, true)
	}
	for _, argument := range f.bytes {
		add("branch-bytes", argument, false)
	}
	if err := errors.Join(errs...); err != nil {
		return nil, cli.UsageError(err)
	}
	return branches, nil
}

// parseFile reads the file of the -f flag, which holds the body that the HTTP API takes.
func parseFile[T any](env *cli.Env, path string, parse func([]byte) (T, error)) (request T, err error) {
	content, err := env.ReadFile(path)
	if err != nil {
		return request, cli.UsageError(err)
	}
	if request, err = parse(content); err != nil {
		return request, cli.Usagef("%s: %w", path, err)
	}
	return request, nil
}

func parseTransaction(content []byte) (client.Transaction, error) {
	var m decreev1.SubmitRequest
	if err := transport.ReadJSON(content, &m); err != nil {
		return client.Transaction{}, err
	}
	t := client.Transaction{Key: m.GetKey(), TxID: m.GetTxid(), Timeout: m.GetTimeout().AsDuration(), Wait: client.WaitDelivery, Labels: m.GetLabels()}
	if m.GetWait() == decreev1.Wait_WAIT_DECISION {
		t.Wait = client.WaitDecision
	}
	var err error
	t.Branches, err = parseBranches(m.GetBranches())
	return t, err
}

func parseRead(content []byte) (client.Read, error) {
	var m decreev1.ReadRequest
	if err := transport.ReadJSON(content, &m); err != nil {
		return client.Read{}, err
	}
	branches, err := parseBranches(m.GetBranches())
	return client.Read{Branches: branches, Timeout: m.GetTimeout().AsDuration()}, err
}

func parseBranches(messages []*decreev1.NewBranch) (branches []client.Branch, err error) {
	for _, b := range messages {
		branch := client.Bytes(b.GetParticipant(), b.GetPayload())
		if written := b.GetWrittenJson(); len(written) > 0 {
			if !input.SameValue(written, b.GetPayload()) {
				return nil, errors.New("written_json must be JSON with the same value as the payload")
			}
			branch = client.JSONText(b.GetParticipant(), written)
		}
		branches = append(branches, branch)
	}
	return branches, nil
}

// parseVotes reads votes of external branches: branch=vote.
func parseVotes(arguments []string) ([]client.BranchVote, error) {
	kinds := map[string]client.Vote{
		"commit": client.VoteCommit, "read-only": client.VoteReadOnly, "abort": client.VoteAbort,
	}
	var votes []client.BranchVote
	var errs []error
	for _, argument := range arguments {
		number, word, _ := strings.Cut(argument, "=")
		n, err := strconv.ParseUint(number, 10, 16)
		kind, known := kinds[word]
		if err != nil || n == 0 || !known {
			errs = append(errs, fmt.Errorf("--vote %q: expected branch=vote, such as 2=commit; the vote is commit, read-only or abort", argument))
			continue
		}
		votes = append(votes, client.BranchVote{Branch: int(n), Vote: kind})
	}
	if err := errors.Join(errs...); err != nil {
		return nil, cli.UsageError(err)
	}
	return votes, nil
}
