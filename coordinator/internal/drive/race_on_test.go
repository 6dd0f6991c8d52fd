//go:build race

package drive_test

// raceDetector is set when tests run several times slower under the race detector.
const raceDetector = true
