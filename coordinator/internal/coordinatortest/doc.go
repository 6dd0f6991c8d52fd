// Package coordinatortest runs a coordinator for the tests of package coordinator and of the leader's jobs. It uses
// only the coordinator's public API, with an in-memory log and fake participants, in the virtual time of a
// testing/synctest bubble. Tests import it as ct:
//
//	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
//		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
//	})
//
// A helper belongs here only if the tests of several packages use it.
package coordinatortest
