package node

import (
	"slices"
	"sync"
)

const (
	// maxUploads and maxUploadBytes bound the unfinished uploads of a node together. Beyond either
	// the oldest are dropped, which also removes those that their callers have abandoned.
	maxUploads     = 16
	maxUploadBytes = 64 << 20
	// maxUploadID is the length of an upload's id in bytes.
	maxUploadID = 128
)

// uploads joins the parts of states that are too large for one request to compare keys.
type uploads struct {
	mu  sync.Mutex
	all []upload // the oldest first
}

type upload struct {
	id    string
	state []byte
}

// add puts a part at an offset, and returns the state up to the end of that part. It returns nil if
// an earlier part is missing. The upload is kept only if more parts follow.
func (u *uploads) add(id string, offset int, part []byte, more bool) []byte {
	u.mu.Lock()
	defer u.mu.Unlock()
	var state []byte
	if at := slices.IndexFunc(u.all, func(one upload) bool { return one.id == id }); at >= 0 {
		state = u.all[at].state
		u.all = slices.Delete(u.all, at, at+1)
	}
	if offset > len(state) {
		return nil
	}
	state = append(state[:offset], part...) // a part that is sent again replaces itself
	if more {
		u.all = append(u.all, upload{id, state})
	}
	for len(u.all) > maxUploads || u.size() > maxUploadBytes {
		u.all = slices.Delete(u.all, 0, 1)
	}
	return state
}

func (u *uploads) size() (bytes int) {
	for _, one := range u.all {
		bytes += len(one.state)
	}
	return bytes
}
