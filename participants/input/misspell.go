package input

import "strings"

// maxDistance is the maximum edit distance of a suggestion. With a higher limit, unrelated short
// names would match each other.
const maxDistance = 2

// Near returns the known word that is closest to typed, or "" if none is close. A word is close if
// it needs at most two edits, which affect fewer than half the letters. An edit inserts, deletes or
// changes a letter, or swaps two adjacent ones. Failing that, Near returns the shortest word that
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

// distance returns the optimal string alignment distance between a and b, which is the Levenshtein
// distance with adjacent transpositions. It compares bytes, because names are ASCII.
func distance(a, b string) int {
	var before []int // two rows up
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		next := make([]int, len(b)+1)
		next[0] = i + 1
		for j := range len(b) {
			change := row[j]
			if a[i] != b[j] {
				change++
			}
			next[j+1] = min(change, row[j+1]+1, next[j]+1)
			if i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j] {
				next[j+1] = min(next[j+1], before[j-1]+1)
			}
		}
		before, row = row, next
	}
	return row[len(b)]
}
