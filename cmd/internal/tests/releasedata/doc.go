// Package releasedata checks that the current code opens the stored data of every release.
//
// For each log store, testdata/VERSION/STORE has what the release's binary left when it was killed:
//
//   - files.tar.zst has the node's data directory, its kv file, and a backup from just before the kill.
//   - records.json has what the release reported at that moment.
//   - postgres.sql and mysql.sql have the databases, with their marker tables and prepared branches.
//
// "make release-data RELEASE=VERSION" writes these files. Never edit them, and do not write them again to
// make a test pass: users have the same data.
package releasedata
