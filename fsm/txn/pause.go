package txn

import "fmt"

// PausedError rejects new work at the participant that it names, which an operator has paused.
type PausedError string

func (e PausedError) Error() string {
	return fmt.Sprintf("participant %q is paused for maintenance", string(e))
}
