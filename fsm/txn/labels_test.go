package txn

import (
	"fmt"
	"maps"
	"strings"
	"testing"
)

func numbered(from, to int) map[string]string {
	m := map[string]string{}
	for n := from; n < to; n++ {
		m[fmt.Sprintf("n%02d", n)] = "v"
	}
	return m
}

func mustLabels(t *testing.T, m map[string]string) Labels {
	t.Helper()
	l, err := NewLabels(m)
	if err != nil || l.Check() != nil {
		t.Fatalf("%v: %v, and then %v", m, err, l.Check())
	}
	return l
}

func TestLabelsKeepAnyText(t *testing.T) {
	m := numbered(0, MaxLabels-4)
	maps.Copy(m, map[string]string{"a": "", "a-b": "x=y\n\x00<b>", "Z.z_": "größe ÿ", strings.Repeat("n", MaxLabelName): strings.Repeat("v", MaxLabelValue)})
	if got := mustLabels(t, m).Map(); !maps.Equal(got, m) {
		t.Errorf("got %q, want %q", got, m)
	}
}

func TestInvalidLabelsAreLeftOut(t *testing.T) {
	for _, c := range []struct{ name, value, want string }{
		{"", "1", "invalid name"},
		{"a=b", "1", "invalid name"},
		{strings.Repeat("n", MaxLabelName+1), "1", "invalid name"},
		{"note", strings.Repeat("v", MaxLabelValue+1), "the limit is 256"},
		{"note", LabelEnd, "not UTF-8"},
	} {
		l, err := NewLabels(map[string]string{c.name: c.value, "order": "1"})
		if l != "order=1"+LabelEnd || err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%.20q=%.20q gives %q and %v, want %q", c.name, c.value, l, err, c.want)
		}
	}
	if l, err := NewLabels(numbered(0, MaxLabels+1)); err == nil || len(l.Map()) != MaxLabels {
		t.Errorf("one label too many gives %q and %v", l, err)
	}
}

func TestMalformedLabelsAreRefused(t *testing.T) {
	tooMany := mustLabels(t, numbered(0, MaxLabels)) + "z=1\xff"
	for _, l := range []Labels{"a=1", "a\xff", "b=1\xffa=1\xff", "a=1\xffa=2\xff", "=1\xff", "a=\xfe\xff", tooMany} {
		if l.Check() == nil {
			t.Errorf("%q was accepted", l)
		}
	}
}

func TestOnlyWholeLabelsMatch(t *testing.T) {
	l := mustLabels(t, map[string]string{"app": "shop", "note": "id=7", "order": "4711"})
	for wanted, want := range map[Labels]bool{
		"": true, "app=shop\xff": true, "app=shop\xfforder=4711\xff": true,
		"order=471\xff": false, "der=4711\xff": false, "id=7\xff": false, "app=shop\xfforder=1\xff": false,
	} {
		if l.Has(wanted) != want {
			t.Errorf("Has(%q) = %t", wanted, !want)
		}
	}
}

func TestLaterLabelsReplaceValuesButDoNotExceedTheLimit(t *testing.T) {
	want := numbered(1, MaxLabels+1)
	full := mustLabels(t, want)
	want["n01"] = "new"
	if got := full.With(mustLabels(t, map[string]string{"n00": "v", "n01": "new"})).Map(); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
