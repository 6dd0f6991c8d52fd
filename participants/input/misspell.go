package input

import (
	"slices"
	"strings"

	"github.com/agnivade/levenshtein"
)

// maxDistance is the maximum edit distance of a suggestion. With a higher limit, unrelated short
// names would match each other.
const maxDistance = 2

// Near returns the known word that is closest to typed, or "" if none is close. A word is close if
// it needs at most two edits, which affect fewer than half the letters. An edit inserts, deletes or
// changes a letter, or swaps two. Failing that, Near returns the shortest word that
// has typed as a prefix. The first word wins a tie.
func Near(typed string, known []string) string {
	typed = strings.ToLower(typed)
	best, least := "", min(maxDistance, (len(typed)-1)/2)+1
	for _, word := range known {
		if len(typed) > len(word)+maxDistance { // typed can be very long.
			continue
		}
		if d := distance(typed, strings.ToLower(word)); d < least {
			best, least = word, d
		}
	}
	if best != "" || typed == "" {
		return best
	}
	for _, word := range known {
		if strings.HasPrefix(strings.ToLower(word), typed) && (best == "" || len(word) < len(best)) {
			best = word
		}
	}
	return best
}

// distance is the Levenshtein distance, except that a swap is one edit and not two. Otherwise "josn"
// would be as far from "json" as "name" is from "node".
func distance(a, b string) int {
	d := levenshtein.ComputeDistance(a, b)
	if d == 2 && slices.Equal(slices.Sorted(strings.SplitSeq(a, "")), slices.Sorted(strings.SplitSeq(b, ""))) {
		return 1
	}
	return d
}
