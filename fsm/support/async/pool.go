package async

import "sync"

// Task is the work that a [Pool] runs. Unlike a closure, it needs no allocation of its own.
type Task interface{ Run() }

// Pool runs each task at once on its own goroutine, and reuses the goroutines because their stacks have
// already grown. It does not limit how many tasks run; the caller must. It is safe for concurrent use.
type Pool struct {
	MaxIdle int // the most goroutines that wait for a task, at about 8 KiB of stack each; set before Start

	workers sync.WaitGroup

	mu     sync.Mutex
	idle   []chan Task // one for each idle goroutine, the most recently used last; guarded by mu
	closed bool        // guarded by mu
}

// Start runs t. It does not block.
func (p *Pool) Start(t Task) {
	p.mu.Lock()
	n := len(p.idle)
	if n == 0 {
		p.mu.Unlock()
		p.workers.Go(func() { p.serve(t) })
		return
	}
	tasks := p.idle[n-1]
	p.idle = p.idle[:n-1]
	p.mu.Unlock()
	tasks <- t
}

func (p *Pool) serve(t Task) {
	var tasks chan Task
	for ; t != nil; t = <-tasks {
		t.Run()
		p.mu.Lock()
		if p.closed || len(p.idle) >= p.MaxIdle {
			p.mu.Unlock()
			return
		}
		if tasks == nil {
			tasks = make(chan Task, 1)
		}
		p.idle = append(p.idle, tasks)
		p.mu.Unlock()
	}
}

// Close blocks until all tasks have returned and all goroutines have ended. Start must not follow it.
func (p *Pool) Close() {
	p.mu.Lock()
	p.closed = true
	for _, tasks := range p.idle {
		close(tasks)
	}
	p.idle = nil
	p.mu.Unlock()
	p.workers.Wait()
}
