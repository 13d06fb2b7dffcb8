package faultstream

import (
	"errors"
	"sync"
	"time"
)

// errCut is returned by both ends of a stream that was cut.
var errCut = errors.New("faultstream: the stream was cut")

// A packet is a frame in flight.
type packet struct {
	bytes []byte
	due   time.Time
	never bool
}

// A pipe is one direction of a stream.
type pipe struct {
	room int // the number of packets in flight at which send blocks

	mu      sync.Mutex // guards the fields below
	queue   []packet
	last    time.Time // when the last packet is due
	mute    bool      // new packets never arrive
	left    bool      // recv fails, and send discards its packets
	ended   error     // returned by recv once the queue is empty
	broken  bool      // both ends fail immediately
	changed chan struct{}
}

func newPipe(room int) *pipe { return &pipe{room: room, changed: make(chan struct{})} }

// change runs f under the mutex and wakes both ends.
func (p *pipe) change(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
	close(p.changed)
	p.changed = make(chan struct{})
}

// cut makes both ends fail.
func (p *pipe) cut() { p.change(func() { p.broken = true }) }

// end makes recv return err after the packets that were already sent.
func (p *pipe) end(err error) {
	p.change(func() {
		if p.ended == nil {
			p.ended = err
		}
	})
}

// leave makes recv fail without notifying the sender.
func (p *pipe) leave() { p.change(func() { p.left, p.queue = true, nil }) }

// silence withholds all packets that are sent from now on.
func (p *pipe) silence() { p.change(func() { p.mute = true }) }

// stall delays new packets until d has passed.
func (p *pipe) stall(d time.Duration) {
	p.change(func() { p.last = later(p.last, time.Now().Add(d)) })
}

// release delays the packets in flight until d has passed, and then ends the pipe. Packets
// that were withheld by pipe.silence are delivered too.
func (p *pipe) release(d time.Duration) {
	p.change(func() {
		due := time.Now().Add(d)
		for i := range p.queue {
			if k := &p.queue[i]; k.never || k.due.Before(due) {
				k.never, k.due = false, due
			}
		}
		if p.ended == nil {
			p.ended = errCut
		}
	})
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// send waits until the pipe has room, and queues a frame.
func (p *pipe) send(b []byte, delay time.Duration) error {
	for {
		p.mu.Lock()
		switch {
		case p.broken || p.ended != nil:
			p.mu.Unlock()
			return errCut
		case p.left:
			p.mu.Unlock()
			return nil
		case len(p.queue) < p.room:
			p.last = later(p.last, time.Now().Add(delay))
			p.queue = append(p.queue, packet{b, p.last, p.mute})
			close(p.changed)
			p.changed = make(chan struct{})
			p.mu.Unlock()
			return nil
		}
		changed := p.changed
		p.mu.Unlock()
		<-changed
	}
}

// recv waits for a frame.
func (p *pipe) recv() ([]byte, error) {
	for {
		b, wait, changed, err := p.next()
		if b != nil || err != nil {
			return b, err
		}
		if wait == 0 {
			<-changed
			continue
		}
		timer := time.NewTimer(wait)
		select {
		case <-changed:
		case <-timer.C:
		}
		timer.Stop()
	}
}

// next returns a frame that has arrived. If no frame has arrived, the method returns the time
// until the next frame arrives, or 0 if that time is unknown.
func (p *pipe) next() (b []byte, wait time.Duration, changed <-chan struct{}, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.broken || p.left:
		return nil, 0, nil, errCut
	case len(p.queue) == 0:
		return nil, 0, p.changed, p.ended
	case p.queue[0].never:
		return nil, 0, p.changed, nil
	}
	first := p.queue[0]
	if wait = time.Until(first.due); wait > 0 {
		return nil, wait, p.changed, nil
	}
	p.queue = p.queue[1:]
	close(p.changed)
	p.changed = make(chan struct{})
	return first.bytes, 0, nil, nil
}
