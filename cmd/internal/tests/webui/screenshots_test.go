package webui

import (
	"bytes"
	"cmp"
	"encoding/json"
	"flag"
	"image"
	"image/color"
	"image/png"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

var screenshots = flag.String("screenshots", "", "write the README's picture of the page into this directory")

// stories has the txids of the sample transactions.
type stories struct{ commit, healed, no, damage, pending string }

func tell(x *testCluster) (s stories) {
	s.commit = x.submit("delivery",
		branch("orders", behaviour{PrepareMS: 9, CommitMS: 7}), branch("payments", behaviour{PrepareMS: 16, CommitMS: 11}), branch("shipping", behaviour{PrepareMS: 5, CommitMS: 5}))
	s.healed = x.submit("delivery",
		branch("orders", behaviour{PrepareMS: 6, CommitMS: 4}), branch("payments", behaviour{PrepareMS: 14, CommitMS: 6, FailCommits: 5, Error: "upstream connect error"}))
	s.no = x.submit("delivery",
		branch("orders", behaviour{PrepareMS: 8}), branch("payments", behaviour{PrepareMS: 21, Vote: "abort", Reason: "the balance of alice is 12, and 30 are asked for"}), branch("archive", behaviour{}))
	s.damage = x.submit("delivery",
		branch("orders", behaviour{PrepareMS: 4}), branch("shipping", behaviour{PrepareMS: 7, Heuristic: "abort", Detail: "rolled back by hand on Tuesday"}))
	s.pending = x.submit("decision",
		branch("orders", behaviour{PrepareMS: 6, CommitMS: 3}), branch("payments", behaviour{PrepareMS: 12, FailCommits: -1, Error: "connection refused"}), branch("ledger", behaviour{}))
	return s
}

// traffic keeps a cluster busy until the test ends.
func (x *testCluster) traffic(rate string) {
	done := make(chan struct{})
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-done:
				return
			default:
				x.try("bench", "--rate", rate, "--duration", "5s", "--warmup", "0s", "--endpoints", strings.Join(x.Endpoints(), ","),
					"--participant", "ledger={}", "--participant", "archive={}") // Some requests fail when a node is killed.
			}
		}
	}()
	x.t.Cleanup(func() { close(done); <-stopped })
}

// The picture shows a cluster without TLS, as decree dev starts one.
func TestScreenshots(t *testing.T) {
	t.Parallel()
	x := startPlainNodes(t, localcluster.Config{Nodes: 3})
	x.register()
	// This opens the connections, so that the picture shows ordinary timings.
	x.submitWithKey("order-4710", "delivery", branch("orders", behaviour{}), branch("payments", behaviour{}), branch("shipping", behaviour{}))
	id := x.submitWithKey("order-4711", "delivery",
		branch("orders", behaviour{PrepareMS: 9, CommitMS: 7, Result: json.RawMessage(`{"order_id":4711}`)}),
		branch("payments", behaviour{PrepareMS: 16, CommitMS: 11, Result: json.RawMessage(`{"charge":"ch_93f2"}`)}),
		branch("shipping", behaviour{PrepareMS: 5, CommitMS: 5}))
	p := open(t, signedOut(newBrowser(t)), x.url(x.leader())+"/#/tx/"+id, look{width: 1280, height: 890})
	p.run(chromedp.WaitReady(chromedp.CSS("svg.timeline .receipt")))
	p.reads(".open", "Not secured")
	p.keep(cmp.Or(*screenshots, t.TempDir()), "commit-light")
}

// Every screenshot in the repository must appear in a document.
func TestEveryScreenshotIsUsed(t *testing.T) {
	kept, err := filepath.Glob(filepath.Join(root, "transport/web/screenshots/*"))
	if err != nil || len(kept) == 0 {
		t.Fatalf("%d pictures: %v", len(kept), err)
	}
	readme, err := os.ReadFile(filepath.Join(root, "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range kept {
		if !strings.Contains(string(readme), "transport/web/screenshots/"+filepath.Base(path)) {
			t.Errorf("the README does not show %s", path)
		}
	}
}

// keep saves a screenshot of the window.
func (p *tab) keep(dir, name string) {
	p.t.Helper()
	if err := os.WriteFile(filepath.Join(dir, name+".png"), small(p.t, p.shot()), 0o644); err != nil {
		p.t.Fatal(err)
	}
}

// small reduces a screenshot to 256 colours: the most frequent ones, including one from each group of
// similar colours. The web UI has few colours, so this affects only the edges of letters.
func small(t testing.TB, shot []byte) []byte {
	t.Helper()
	picture, err := png.Decode(bytes.NewReader(shot))
	if err != nil {
		t.Fatal(err)
	}
	counts := map[color.NRGBA]int{}
	at := func(x, y int) color.NRGBA { return color.NRGBAModel.Convert(picture.At(x, y)).(color.NRGBA) }
	size := picture.Bounds()
	for y := range size.Dy() {
		for x := range size.Dx() {
			counts[at(x, y)]++
		}
	}
	colours := slices.SortedFunc(maps.Keys(counts), func(a, b color.NRGBA) int { return counts[b] - counts[a] })
	var palette color.Palette
	kinds := map[[3]uint8]bool{}
	const most = 96
	for i, c := range colours {
		kind := [3]uint8{c.R >> 4, c.G >> 4, c.B >> 4}
		if len(palette) < 256 && (i < most || !kinds[kind]) {
			kinds[kind] = true
			palette = append(palette, c)
		}
	}
	nearest := map[color.NRGBA]uint8{}
	for _, c := range colours {
		nearest[c] = uint8(palette.Index(c))
	}
	few := image.NewPaletted(size, palette)
	for y := range size.Dy() {
		for x := range size.Dx() {
			few.SetColorIndex(x, y, nearest[at(x, y)])
		}
	}
	var out bytes.Buffer
	if err := (&png.Encoder{CompressionLevel: png.BestCompression}).Encode(&out, few); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}
