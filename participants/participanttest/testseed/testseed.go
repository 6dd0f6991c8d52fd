// Package testseed gives decree's random tests their seed, so that CI runs the same cases for every
// commit while "make verify" tries new ones.
package testseed

import (
	"cmp"
	"fmt"
	"os"
	"strconv"
)

// Get returns the value of the environment variable DECREE_TEST_SEED, or 1 if it is not set. It panics
// if the value is not a positive integer.
func Get() uint64 {
	text := cmp.Or(os.Getenv("DECREE_TEST_SEED"), "1")
	seed, err := strconv.ParseUint(text, 10, 64)
	if err != nil || seed == 0 {
		panic(fmt.Sprintf("DECREE_TEST_SEED is %q; set it to a positive integer", text))
	}
	return seed
}
