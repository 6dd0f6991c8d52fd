package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strconv"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// profile takes a CPU profile of every process for d, and writes it to dir as NAME.pprof. This
// process is called bench. The report says which node was the leader.
func (c *cluster) profile(ctx context.Context, dir string, d time.Duration) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	var fetching sync.WaitGroup
	processes := c.supervisor.Processes()
	errs := make(chan error, len(processes)+1)
	for _, p := range processes {
		fetching.Go(func() { errs <- fetchProfile(ctx, p.Profiles(), filepath.Join(dir, p.Name()+".pprof"), d) })
	}
	fetching.Go(func() { errs <- profileOwn(ctx, filepath.Join(dir, own+".pprof"), d) })
	fetching.Wait()
	close(errs)
	var all []error
	for err := range errs {
		all = append(all, err)
	}
	return errors.Join(all...)
}

func fetchProfile(ctx context.Context, address, path string, d time.Duration) error {
	seconds := strconv.Itoa(max(int(d.Seconds()), 1)) // The endpoint takes whole seconds.
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/debug/pprof/profile?seconds="+seconds, nil)
	if err != nil {
		return err
	}
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return fmt.Errorf("profile: %w", err)
	}
	defer answer.Body.Close() // read to its end
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("profile: %s returned %s", address, answer.Status)
	}
	return writeProfile(path, func(file *os.File) error {
		_, err := io.Copy(file, answer.Body)
		return err
	})
}

func profileOwn(ctx context.Context, path string, d time.Duration) error {
	return writeProfile(path, func(file *os.File) error {
		if err := pprof.StartCPUProfile(file); err != nil {
			return err
		}
		async.Sleep(ctx, d)
		pprof.StopCPUProfile()
		return nil
	})
}

func writeProfile(path string, write func(*os.File) error) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(write(file), file.Close())
}
