//go:build long

package peers

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/quern-io/quern/internal/wire"
)

// batchesAtOnce is the number of requests that a batchBank has in flight, so that a node can read one
// batch while it commits the other.
const batchesAtOnce = 2

// batchBank is Quern over HTTP with the deposits in batches. Each request carries all deposits that are waiting.
// A deposit keeps its own idempotency key, and its caller waits for its own result.
type batchBank struct {
	httpBank

	waiting chan batchedCall // has room for a call of each caller
}

type batchedCall struct {
	encoded string
	done    chan<- error
}

func inBatches(t *testing.T, single httpBank) batchBank {
	t.Helper()
	b := batchBank{single, make(chan batchedCall, overLoopback)}
	var senders sync.WaitGroup
	for range batchesAtOnce {
		senders.Go(func() {
			for first := range b.waiting {
				b.send(t.Context(), b.gather(first))
			}
		})
	}
	t.Cleanup(func() {
		close(b.waiting)
		senders.Wait()
	})
	return b
}

func (b batchBank) deposit(_ context.Context, id, account string, cents int64) error {
	done := make(chan error, 1)
	b.waiting <- batchedCall{fmt.Sprintf(`{"key":%q,"idempotencyKey":%q,"request":%d}`, account, id, cents), done}
	return <-done
}

// gather returns a call together with all that wait behind it.
func (b batchBank) gather(first batchedCall) []batchedCall {
	runtime.Gosched() // lets the other callers of the previous batch make their next calls
	calls := []batchedCall{first}
	for {
		select {
		case c := <-b.waiting:
			calls = append(calls, c)
		default:
			return calls
		}
	}
}

// send makes one request, and gives each call its result.
func (b batchBank) send(ctx context.Context, calls []batchedCall) {
	encoded := make([]string, len(calls))
	results := make([]error, len(calls))
	for i, c := range calls {
		encoded[i] = c.encoded
		results[i] = errNoResult
	}
	reply, err := b.postWith(ctx, "/Account/Add", "Content-Type: "+wire.BatchType+"\r\n", "["+strings.Join(encoded, ",")+"]")
	if err == nil {
		err = readResults(reply, results)
	}
	for i, c := range calls {
		c.done <- errors.Join(err, results[i])
	}
}

var errNoResult = errors.New("the response to the batch has no line for the call")

// readResults sets the result of each call for which a response has a line.
func readResults(response []byte, results []error) error {
	for text := range bytes.Lines(response) {
		var result struct{ Call, Status int }
		if err := json.Unmarshal(text, &result); err != nil {
			return err
		}
		results[result.Call] = nil
		if result.Status != http.StatusOK {
			results[result.Call] = fmt.Errorf("the call has failed: %s", text)
		}
	}
	return nil
}
