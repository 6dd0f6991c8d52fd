package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// A blockTest scripts both the cluster and the databases of blocks, in virtual time.
type blockTest struct {
	*testing.T
	decree *client.Client
	// fault runs before each call, and its error replaces the response.
	fault       func(ctx context.Context, req any) error
	abortedWith *decreev1.AbortReason // the reason of an earlier abort

	beginErrs           []error // returned by the next calls of Run
	prepareErr          error
	prepared, discarded int

	mu       sync.Mutex
	requests []any // guarded by mu
}

var (
	templateStale    = refusal(codes.FailedPrecondition, "TEMPLATE_STALE", 0)
	alreadyCommitted = refusal(codes.FailedPrecondition, "TRANSACTION_COMMITTED", 0)
	templateSQL      = &decreev1.BranchSQL{Dialect: "postgres", Begin: []string{"{txid} {millis} {lock}"}, LockName: "c:{txid}:1"}
)

// testBlocks calls f with a client that has already run one block, and so has a template.
func testBlocks(t *testing.T, f func(*blockTest)) {
	synctest.Test(t, func(t *testing.T) {
		b := &blockTest{T: t}
		listeners, dial := listenInMemory(t, 1)
		_, b.decree = startOn(t, listeners, false, grpc.WithContextDialer(dial), grpc.WithChainUnaryInterceptor(b.respond))
		b.want(b.transact(t.Context(), client.BeginOptions{}, noWork), nil)
		b.requests, b.prepared = nil, 0
		f(b)
	})
}

func (b *blockTest) respond(ctx context.Context, _ string, req, reply any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
	b.mu.Lock()
	b.requests = append(b.requests, req)
	b.mu.Unlock()
	if b.fault != nil {
		if err := b.fault(ctx, req); err != nil {
			return err
		}
	}
	result := &decreev1.Result{Txid: req.(interface{ GetTxid() string }).GetTxid(), Outcome: decreev1.Outcome_OUTCOME_COMMITTED}
	switch reply := reply.(type) {
	case *decreev1.BeginResponse:
		reply.Txid = result.Txid
		if reply.Template = (&decreev1.Template{Id: "t"}); req.(*decreev1.BeginRequest).GetTemplate() != "t" {
			reply.Template.Branches = []*decreev1.BranchSQL{templateSQL}
		}
	case *decreev1.EnlistResponse:
		reply.Branch, reply.Participant, reply.Sql = 2, req.(*decreev1.EnlistRequest).GetBranch().GetParticipant(), templateSQL
	case *decreev1.CommitResponse:
		reply.Result = result
	case *decreev1.InquireResponse:
		reply.Result = result
	case *decreev1.AbortResponse:
		reply.Result, result.Outcome, result.Reason = result, decreev1.Outcome_OUTCOME_ABORTED, b.abortedWith
		if b.abortedWith == nil {
			result.Reason = &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_CLIENT, Detail: req.(*decreev1.AbortRequest).GetReason()}
		}
	}
	return nil
}

func (b *blockTest) Run(ctx context.Context, _ *client.Tx, work func(context.Context) error) (err error) {
	synctest.Wait() // Begin gets as far as it can.
	if len(b.beginErrs) > 0 {
		err, b.beginErrs = b.beginErrs[0], b.beginErrs[1:]
		return err
	}
	if err := work(ctx); err != nil {
		return err
	}
	b.prepared++
	return b.prepareErr
}

func (b *blockTest) Discard(context.Context) { b.discarded++ }
func (b *blockTest) Conflict(error) bool     { return false }

func (b *blockTest) transact(ctx context.Context, o client.BeginOptions, f func(context.Context, *client.Tx) error) error {
	o.External = []string{"orders"}
	_, _, err := client.TransactOn(ctx, b.decree, o, b, func(ctx context.Context, tx *client.Tx) (any, error) { return nil, f(ctx, tx) })
	return err
}

func (b *blockTest) want(err, target error) {
	b.Helper()
	if !errors.Is(err, target) || errors.Is(err, client.ErrOutcomeUnknown) != (target == client.ErrOutcomeUnknown) {
		b.Fatalf("got the error %v, want %v", err, target)
	}
}

func sent[R any](b *blockTest) (requests []*R) {
	for _, req := range b.requests {
		if r, ok := req.(*R); ok {
			requests = append(requests, r)
		}
	}
	return requests
}

func noWork(context.Context, *client.Tx) error { return nil }

func addEvent(ctx context.Context, tx *client.Tx) error { return tx.Add(ctx, client.JSON("events", 1)) }

// loseBegin is a fault that never responds to the Begin of a block that has started.
func loseBegin(ctx context.Context, req any) error {
	if begin, _ := req.(*decreev1.BeginRequest); begin.GetStarted() {
		<-ctx.Done()
		return status.FromContextError(ctx.Err()).Err()
	}
	return nil
}

func TestBlockWithATemplateWaitsOnlyForCommit(t *testing.T) {
	testBlocks(t, func(b *blockTest) {
		committing := make(chan struct{})
		b.fault = func(ctx context.Context, req any) error {
			if _, ok := req.(*decreev1.CommitRequest); ok {
				close(committing)
				return nil
			}
			<-committing
			if time.Sleep(time.Millisecond); ctx.Err() != nil {
				b.Error("Begin was canceled while its response was on the way")
			}
			return nil
		}
		b.want(b.transact(b.Context(), client.BeginOptions{}, func(ctx context.Context, tx *client.Tx) error {
			server := participants.BranchTemplate{BranchSQL: participants.BranchSQL{Begin: templateSQL.Begin}, LockName: templateSQL.LockName}
			if got, want := tx.External()[0].SQL.Begin, server.Fill(txn.TxID(uuid.MustParse(tx.ID))).Begin; !slices.Equal(got, want) {
				b.Errorf("the statements are %q, but the server's are %q", got, want)
			}
			return addEvent(ctx, tx)
		}), nil)
		if commit := sent[decreev1.CommitRequest](b)[0]; len(b.requests) != 2 || !commit.Begin.GetStarted() || len(commit.Branches) != 1 {
			b.Errorf("the requests were %v", b.requests)
		}
	})
}

func TestEarlyTxIDsStayInTheGroupOfTheCluster(t *testing.T) {
	testBlocks(t, func(b *blockTest) {
		slots := map[int]bool{}
		for range 10 { // The first block waits, because it has a new isolation level.
			b.want(b.transact(b.Context(), client.BeginOptions{Isolation: "serializable"}, func(_ context.Context, tx *client.Tx) error {
				slots[group.Slot(uuid.MustParse(tx.ID))] = true
				return nil
			}), nil)
		}
		if len(slots) != 1 {
			b.Errorf("the txids are in the slots %v", slots)
		}
	})
}

func TestIgnoredAddErrorAborts(t *testing.T) {
	testBlocks(t, func(b *blockTest) {
		var ignored error
		err := b.transact(b.Context(), client.BeginOptions{}, func(ctx context.Context, tx *client.Tx) error {
			b.want(addEvent(ctx, tx), nil)
			ignored = tx.Add(ctx, client.JSON("events", noWork))
			return nil
		})
		if ignored == nil || !errors.Is(err, ignored) || b.prepared != 0 {
			b.Errorf("Add returned %v, and the block returned %v after %d prepares", ignored, err, b.prepared)
		}
		var ended *client.Tx
		b.want(b.transact(b.Context(), client.BeginOptions{}, func(_ context.Context, tx *client.Tx) error { ended = tx; return nil }), nil)
		b.want(addEvent(b.Context(), ended), client.ErrSealed)
	})
}

func TestEveryAddForOneParticipantIsSentInOrder(t *testing.T) {
	testBlocks(t, func(b *blockTest) {
		b.want(b.transact(b.Context(), client.BeginOptions{}, func(ctx context.Context, tx *client.Tx) error {
			return errors.Join(addEvent(ctx, tx), tx.Add(ctx, client.JSON("events", 2)), addEvent(ctx, tx))
		}), nil)
		var got []string
		for _, branch := range sent[decreev1.CommitRequest](b)[0].GetBranches() {
			got = append(got, branch.GetParticipant()+" "+string(branch.GetPayload()))
		}
		if !slices.Equal(got, []string{"events 1", "events 2", "events 1"}) {
			b.Errorf("Commit carried %q", got)
		}
	})
}

func TestJoinedBlockAppendsOnlyAfterItsFirstBranch(t *testing.T) {
	testBlocks(t, func(b *blockTest) {
		tx, err := b.decree.Join(b.Context(), "01890a5d-ac96-774b-bcce-b302099a8057.secret")
		b.want(err, nil)
		b.want(errors.Join(addEvent(b.Context(), tx), addEvent(b.Context(), tx)), nil)
		if calls := sent[decreev1.EnlistRequest](b); len(calls) != 2 || calls[0].GetAppend() || !calls[1].GetAppend() {
			b.Errorf("the calls were %v", calls)
		}
	})
}

func TestAnotherMessageDoesNotMakeUpForAFailedEnlist(t *testing.T) {
	testBlocks(t, func(b *blockTest) {
		b.want(b.transact(b.Context(), client.BeginOptions{}, func(ctx context.Context, tx *client.Tx) error {
			b.fault = func(context.Context, any) error { return refusal(codes.InvalidArgument, "PAYLOAD_TOO_LARGE", 0) }
			_, _ = tx.Enlist(ctx, client.JSON("events", 1))
			b.fault = nil
			return tx.Add(ctx, client.JSON("events", 2))
		}), client.ErrTooLarge)
	})
}

func TestFailedEnlistAbortsUnlessItIsRepeated(t *testing.T) {
	for repeats, want := range map[int]error{0: client.ErrAborted, 2: nil} {
		testBlocks(t, func(b *blockTest) {
			_, _, err := client.Transact(b.Context(), b.decree, client.BeginOptions{}, func(ctx context.Context, tx *client.Tx) (any, error) {
				b.fault = func(context.Context, any) error { return outcomeUnknown }
				for range 1 + repeats {
					_, _ = tx.Enlist(within(b.T, time.Second), client.JSON("events", 1))
					b.fault = nil
				}
				return nil, nil
			})
			b.want(err, want)
			if sent[decreev1.EnlistRequest](b)[0].CallId != "" || sent[decreev1.BeginRequest](b)[0].Started {
				b.Errorf("the requests were %v", b.requests)
			}
		})
	}
}

func TestFailedBeginStatementsRestartTheBlockOnce(t *testing.T) {
	errSQL := errors.New("wrong database")
	for failures, want := range map[int]error{1: nil, 2: errSQL} {
		testBlocks(t, func(b *blockTest) {
			b.beginErrs = slices.Repeat([]error{errSQL}, failures)
			b.want(b.transact(b.Context(), client.BeginOptions{}, noWork), want)
			if begins := sent[decreev1.BeginRequest](b); len(begins) != 2 || begins[1].Template != "" || begins[1].Txid == begins[0].Txid {
				b.Errorf("the Begin requests were %v", begins)
			}
		})
	}
}

func TestStaleTemplateIsDiscardedAndRetried(t *testing.T) {
	for attempts, want := range map[int]error{1: client.ErrAborted, 2: nil} {
		testBlocks(t, func(b *blockTest) {
			b.fault = func(ctx context.Context, req any) error {
				if r, ok := req.(interface{ GetBegin() *decreev1.BeginRequest }); ok && r.GetBegin() != nil {
					return templateStale
				}
				return loseBegin(ctx, req)
			}
			b.want(b.transact(b.Context(), client.BeginOptions{Attempts: attempts}, noWork), want)
			if b.discarded != 1 {
				b.Errorf("the branches were discarded %d times", b.discarded)
			}
		})
	}
}

func TestBlockUnknownToClusterTimesOut(t *testing.T) {
	testBlocks(t, func(b *blockTest) {
		b.fault = loseBegin
		b.want(b.transact(b.Context(), client.BeginOptions{}, func(ctx context.Context, _ *client.Tx) error {
			<-ctx.Done()
			return ctx.Err()
		}), client.ErrAborted)
	})
}

func TestInterruptedCommitReportsOnlyWhatDecreeConfirms(t *testing.T) {
	for abortErr, want := range map[error]error{nil: context.Canceled, alreadyCommitted: nil, notLeader: client.ErrOutcomeUnknown} {
		testBlocks(t, func(b *blockTest) {
			ctx, cancel := context.WithCancel(b.Context())
			defer cancel()
			b.fault = func(ctx context.Context, req any) error {
				switch req.(type) {
				case *decreev1.CommitRequest:
					cancel()
					return status.FromContextError(context.Canceled).Err()
				case *decreev1.AbortRequest:
					return abortErr
				}
				return loseBegin(ctx, req)
			}
			b.want(b.transact(ctx, client.BeginOptions{Attempts: 2}, noWork), want)
			if b.prepared != 1 || (b.discarded > 0) != (abortErr == nil) {
				b.Errorf("after Abort returned %v, there were %d prepares and %d discards", abortErr, b.prepared, b.discarded)
			}
		})
	}
}

func TestOutcomeIsNotUnknownBeforeCommit(t *testing.T) {
	testBlocks(t, func(b *blockTest) {
		b.fault = func(context.Context, any) error { return outcomeUnknown }
		for range 2 { // Only the first block starts without waiting for Begin.
			b.want(b.transact(within(b.T, time.Second), client.BeginOptions{}, func(ctx context.Context, tx *client.Tx) error {
				return tx.AddPrepared(ctx, client.JSON("payments", 1), nil)
			}), context.DeadlineExceeded)
		}
	})
}

func TestCommitByAnotherCallerIsNotASuccess(t *testing.T) {
	for _, abortErr := range []error{alreadyCommitted, notLeader} {
		testBlocks(t, func(b *blockTest) {
			b.fault = func(_ context.Context, req any) error {
				switch req.(type) {
				case *decreev1.CommitRequest:
					return refusal(codes.FailedPrecondition, "SEALED", 0)
				case *decreev1.AbortRequest:
					return abortErr
				}
				return nil
			}
			b.want(b.transact(b.Context(), client.BeginOptions{}, addEvent), client.ErrOutcomeUnknown)
		})
	}
}

func TestJoinThatMayHavePreparedNeedsAConfirmedAbort(t *testing.T) {
	errLost := errors.New("the connection was lost")
	for abortErr, want := range map[error]error{nil: errLost, notLeader: client.ErrOutcomeUnknown, alreadyCommitted: client.ErrOutcomeUnknown} {
		testBlocks(t, func(b *blockTest) {
			b.prepareErr = errLost
			o := client.BeginOptions{External: []string{"billing"}}
			b.want(client.JoinOn(b.Context(), b.decree, uuid.NewString()+".secret", o, b, func(context.Context, *client.Tx) error {
				b.fault = func(context.Context, any) error { return abortErr }
				return nil
			}), want)
		})
	}
}

type sqlState string

func (s sqlState) Error() string    { return "SQLSTATE " + string(s) }
func (s sqlState) SQLState() string { return string(s) }

func TestEarlierAbortHidesTheErrorOfALibraryStatement(t *testing.T) {
	for _, reason := range []*decreev1.AbortReason{nil, {Code: decreev1.AbortCode_ABORT_CODE_TIMEOUT}, {Code: decreev1.AbortCode_ABORT_CODE_CLIENT, Detail: "by hand"}} {
		testBlocks(t, func(b *blockTest) {
			b.abortedWith, b.prepareErr = reason, sqlState("23505")
			err := b.transact(b.Context(), client.BeginOptions{}, noWork)
			if errors.Is(err, client.ErrAborted) != (reason != nil) || strings.Contains(err.Error(), "23505") != (reason == nil) {
				b.Errorf("with the earlier abort %v, got %v", reason, err)
			}
		})
	}
}

func TestOnlyConflictsUseFurtherAttempts(t *testing.T) {
	ofAnother := &client.AbortedError{TxID: "another", Reason: client.AbortReason{Retry: true}}
	testBlocks(t, func(b *blockTest) {
		for cause, want := range map[error]int{sqlState("40001"): 3, sqlState("40P01"): 3, sqlState("55P03"): 3, sqlState("23505"): 1, ofAnother: 1} {
			own, runs := fmt.Errorf("save: %w", cause), 0
			err := b.transact(b.Context(), client.BeginOptions{Attempts: 3}, func(context.Context, *client.Tx) error { runs++; return own })
			if err != own || runs != want {
				b.Errorf("got %v after %d runs, want %v after %d", err, runs, own, want)
			}
		}
	})
}
