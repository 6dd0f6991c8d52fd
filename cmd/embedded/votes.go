package embedded

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/decree-tx/decree/cmd/internal/drivers"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// A service's votes are in a file. The file has a random identity, which its copies share and the service's
// registration records. With another file, the service would never be called to finish its open branches.

// lockTimeout is how long Start waits for another process to release a service's file.
const lockTimeout = time.Second

var identityBucket, identityKey = []byte("embedded"), []byte("identity")

func votesPath(dir, service string) string { return filepath.Join(dir, "service-"+service+".db") }

// openVotes opens or creates a service's file, and gives it an identity if it has none.
func openVotes(dir, service string) (db *bbolt.DB, identity string, err error) {
	db, err = bbolt.Open(votesPath(dir, service), 0o600, &bbolt.Options{Timeout: lockTimeout})
	if errors.Is(err, bolterrors.ErrTimeout) {
		err = fmt.Errorf("%s is in use by another cluster; close that one, or use another directory", dir)
	}
	if err != nil {
		return nil, "", err
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists(identityBucket)
		if err != nil {
			return err
		}
		identity = cmp.Or(string(b.Get(identityKey)), "votes:"+rand.Text())
		return b.Put(identityKey, []byte(identity))
	})
	if err = cmp.Or(err, syncDir(dir)); err != nil {
		return nil, "", errors.Join(err, db.Close())
	}
	return db, identity, nil
}

// syncDir makes the name of a new file durable. bbolt syncs only its contents.
func syncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// checkVotes reports whether a service has lost the file that it was registered with, and returns an error unless that
// loss is accepted. registered is nil for a new service. identity is that of the present file, or "" if there is none.
func checkVotes(registered *decreev1.Participant, dir, identity string, accepted []string) (lost bool, err error) {
	want := registered.GetIdentity()
	if want == "" && identity == "" && registered.GetConfig().GetFields()["target"].GetStringValue() == serviceTarget {
		want = registered.GetName() // Release 0.6.0 recorded no identity.
	}
	if registered.GetDriver() != drivers.GRPC || want == "" || want == identity {
		return false, nil
	}
	if slices.Contains(accepted, want) {
		return true, nil
	}
	problem := "is missing"
	if identity != "" {
		problem = "is not the file that the service was registered with"
	}
	return true, fmt.Errorf("%s %s, so the service %s would not be called to finish its open branches: put the original file back; "+
		"if it is permanently lost, add %q to Config.LostVotes, and those branches' commits become damage",
		votesPath(dir, registered.GetName()), problem, registered.GetName(), want)
}
