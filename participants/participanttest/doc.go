// Package participanttest provides the conformance suite for participant
// drivers and a scriptable fake participant.
//
// [Run] checks a driver against the contract in package participants. Each
// check, called a promise, is a subtest that names the protocol rule it covers.
// The suite makes no assumptions about the resource: a [Subject] defines how
// to change the resource and how to observe the change, and omits any features
// that the resource lacks.
//
// [Examine] runs the same checks against a running service outside of go test
// and explains each failure. The command "decree participant test" calls it.
//
// [Fake] is an in-memory participant that follows the contract unless a test
// scripts a call. A script can set a vote or an error, lose a request or a
// response, or delay a call until after its caller has given up. The fake
// records all calls in order and checks that the caller follows the contract
// too.
package participanttest
