package bench

import "slices"

// Figure is the median and range of a value over several rounds.
type Figure struct {
	Median float64 `json:"median"`
	Least  float64 `json:"least"`
	Most   float64 `json:"most"`
}

// figureOf summarizes values. It returns the zero Figure if there are none.
func figureOf(values []float64) Figure {
	if len(values) == 0 {
		return Figure{}
	}
	sorted := slices.Sorted(slices.Values(values))
	middle := len(sorted) / 2
	f := Figure{Median: sorted[middle], Least: sorted[0], Most: sorted[len(sorted)-1]}
	if len(sorted)%2 == 0 {
		f.Median = (sorted[middle-1] + sorted[middle]) / 2
	}
	return f
}

// FigureOver summarizes one value from each element of all.
func FigureOver[T any](all []T, of func(T) float64) Figure {
	values := make([]float64, len(all))
	for i, one := range all {
		values[i] = of(one)
	}
	return figureOf(values)
}

// Summary aggregates the rounds of a step.
type Summary struct {
	Throughput Figure        `json:"tx_per_s"`
	CommitRate Figure        `json:"commits_per_s"`
	AbortShare float64       `json:"aborted_share"` // of the transactions with an outcome, in all rounds
	InOrder    Figure        `json:"prepared_in_order"`
	Latency    LatencyFigure `json:"latency_us"`
	CPU        *ByRole       `json:"cpu_us_per_tx,omitempty"` // medians
	Switches   *ByRole       `json:"switches_per_tx,omitempty"`
	Entries    Figure        `json:"entries_per_tx"`
	Bytes      Figure        `json:"bytes_per_tx"` // of the entries
	DiskBytes  Figure        `json:"disk_bytes_per_tx"`
	Committed  uint64        `json:"committed"` // this and the following counts are totals of all rounds
	Aborted    uint64        `json:"aborted"`
	Failed     uint64        `json:"failed"`
	Shed       uint64        `json:"shed"`
}

// LatencyFigure is a latency over rounds.
type LatencyFigure struct {
	P50  Figure `json:"p50"`
	P90  Figure `json:"p90"`
	P99  Figure `json:"p99"`
	P999 Figure `json:"p99.9"`
	Max  Figure `json:"max"`
}

func summarize(rounds []Round) Summary {
	of := func(get func(Measured) float64) Figure {
		return FigureOver(rounds, func(r Round) float64 { return get(r.Decree) })
	}
	var stable []Round // Only rounds without an election have log figures.
	for _, r := range rounds {
		if r.Decree.Elections == 0 {
			stable = append(stable, r)
		}
	}
	inStable := func(get func(Measured) float64) Figure {
		return FigureOver(stable, func(r Round) float64 { return get(r.Decree) })
	}
	s := Summary{
		Throughput: of(func(m Measured) float64 { return m.Throughput }),
		Latency:    latencies(rounds),
		CommitRate: of(func(m Measured) float64 { return m.CommitRate }),
		InOrder:    of(func(m Measured) float64 { return m.InOrder }),
		Entries:    inStable(func(m Measured) float64 { return m.Log.Entries }),
		Bytes:      inStable(func(m Measured) float64 { return m.Log.Bytes }),
		DiskBytes:  of(func(m Measured) float64 { return m.Log.DiskBytes }),
	}
	for _, r := range rounds {
		s.Committed += r.Decree.Committed
		s.Aborted += r.Decree.Aborted
		s.Failed += r.Decree.Failed
		s.Shed += r.Decree.Shed
	}
	// A round in which no transaction finished has no cost per transaction.
	if costed := slices.DeleteFunc(slices.Clone(rounds), func(r Round) bool { return r.Decree.CPU == nil }); len(costed) > 0 {
		s.CPU = byRole(costed, func(m Measured) *ByRole { return m.CPU })
		s.Switches = byRole(costed, func(m Measured) *ByRole { return m.Switches })
	}
	s.AbortShare = ratio(float64(s.Aborted), float64(s.Committed+s.Aborted))
	return s
}

// byRole has the median of each role.
func byRole(rounds []Round, of func(Measured) *ByRole) *ByRole {
	median := func(get func(*ByRole) float64) float64 {
		return FigureOver(rounds, func(r Round) float64 { return get(of(r.Decree)) }).Median
	}
	return &ByRole{
		All:          median(func(c *ByRole) float64 { return c.All }),
		Leader:       median(func(c *ByRole) float64 { return c.Leader }),
		Followers:    median(func(c *ByRole) float64 { return c.Followers }),
		Participants: median(func(c *ByRole) float64 { return c.Participants }),
		Clients:      median(func(c *ByRole) float64 { return c.Clients }),
	}
}

func latencies(rounds []Round) LatencyFigure {
	of := func(value func(Latency) int64) Figure {
		return FigureOver(rounds, func(r Round) float64 { return float64(value(r.Decree.Latency)) })
	}
	return LatencyFigure{
		P50:  of(func(l Latency) int64 { return l.P50 }),
		P90:  of(func(l Latency) int64 { return l.P90 }),
		P99:  of(func(l Latency) int64 { return l.P99 }),
		P999: of(func(l Latency) int64 { return l.P999 }),
		Max:  of(func(l Latency) int64 { return l.Max }),
	}
}

// ratio returns a/b, or 0 if b is 0, because JSON cannot represent infinity.
func ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}
