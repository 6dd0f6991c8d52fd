//go:build race

package fsm

// raceDetector is true in builds with -race, which run several times slower.
const raceDetector = true
