//go:build unix

package databases

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"strconv"
	"syscall"
)

// account is the user that a server runs as. The zero value is the current user.
type account struct {
	credential *syscall.Credential
}

// serverAccount returns the current user, unless that is root. The servers refuse to run as root,
// so it then returns the first of the usual service accounts that exists.
func serverAccount(e Engine) (account, error) {
	if _, err := os.Stat("/proc/self/cwd"); err != nil {
		return account{}, fmt.Errorf("throwaway servers need Linux's /proc: %w", err)
	}
	if os.Getuid() != 0 {
		return account{}, nil
	}
	names := []string{"postgres", "nobody"}
	if e != Postgres {
		names = []string{"mysql", "nobody"}
	}
	for _, name := range names {
		u, err := user.Lookup(name)
		if errors.As(err, new(user.UnknownUserError)) {
			continue
		} else if err != nil {
			return account{}, err
		}
		uid, errUID := strconv.ParseUint(u.Uid, 10, 32)
		gid, errGID := strconv.ParseUint(u.Gid, 10, 32)
		if err := errors.Join(errUID, errGID); err != nil {
			return account{}, err
		}
		return account{&syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}, nil
	}
	return account{}, fmt.Errorf("a server cannot run as root, and there is no user of %q", names)
}

// chown makes the account the owner of a file or directory.
func (a account) chown(path string) error {
	if a.credential == nil {
		return nil
	}
	return os.Chown(path, int(a.credential.Uid), int(a.credential.Gid))
}

// process returns the attributes for running a process as the account. The process gets its own
// session, so that Ctrl-C in the terminal does not reach it.
func (a account) process() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setsid: true, Credential: a.credential}
}

func ownSession() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setsid: true} }

func syncDisks() { syscall.Sync() }
