package bench

import (
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/transport/client"
)

// The participant names of the two databases. Every transfer moves one coin from the first to the second.
const (
	payer = "ledger-a"
	payee = "ledger-b"
)

// transfers chooses the rows that transfers update. It is safe for concurrent use.
type transfers struct {
	rows       int         // in each database
	cumulative []float64   // the running total of the rows' Zipf weights; nil for a uniform choice
	hot        atomic.Bool // while set, every transfer updates the first row of each database
}

// newTransfers chooses row k, counted from 1, with a probability proportional to 1/k^zipf.
// It keeps a table because rand.Zipf does not support exponents of 1 or less.
func newTransfers(rows int, zipf float64) *transfers {
	t := &transfers{rows: rows}
	if zipf > 0 {
		t.cumulative = make([]float64, rows)
		total := 0.0
		for i := range t.cumulative {
			total += math.Pow(float64(i+1), -zipf)
			t.cumulative[i] = total
		}
	}
	return t
}

func (t *transfers) row(random *rand.Rand) int {
	switch {
	case t.hot.Load():
		return 0
	case t.cumulative == nil:
		return random.IntN(t.rows)
	}
	row, _ := slices.BinarySearch(t.cumulative, random.Float64()*t.cumulative[t.rows-1])
	return row
}

// branches returns the n-th transfer of a seed. Its two rows are chosen independently, and its
// branches are listed in random order.
func (t *transfers) branches(seed, n uint64) []client.Branch {
	random := rand.New(rand.NewPCG(seed, scramble(n)))
	branches := []client.Branch{
		client.JSON(payer, sqlaccounts.Payload(sqlaccounts.Add(accountName(t.row(random)), -1))),
		client.JSON(payee, sqlaccounts.Payload(sqlaccounts.Add(accountName(t.row(random)), 1))),
	}
	if random.IntN(2) == 1 {
		slices.Reverse(branches)
	}
	return branches
}

func accountName(row int) string { return "a" + strconv.Itoa(row) }
