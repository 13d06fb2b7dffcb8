package fanout

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/quern-io/quern/failure"
)

// valuesSuffix ends the name of a Job whose entry is needed as a bare value.
const valuesSuffix = ".value"

// Job is the request and the name of a [MethodPublish] message. Its text is FEED for a sweep, and
// FEED@SEQ for the retry of an entry that could not be converted.
type Job struct {
	Feed   string
	seq    uint64 // the entry to retry, or 0
	values bool
}

// ParseJob parses the text of a Job.
func ParseJob(text string) Job {
	feed, entry, retries := strings.Cut(text, "@")
	job := Job{Feed: feed}
	if retries {
		entry, job.values = strings.CutSuffix(entry, valuesSuffix)
		job.seq, _ = strconv.ParseUint(entry, 10, 64) // a malformed retry only causes a sweep
	}
	return job
}

// retryLater asks for a message that retries an entry.
func (p *Publisher) retryLater(seq uint64, values bool) {
	job := fmt.Sprintf("%s@%d", p.name, seq)
	if values {
		job += valuesSuffix
	}
	p.entries.Publishing().MarkDue(job)
}

// retry fails for as long as the job's entry cannot be converted, and then starts a sweep.
func (p *Publisher) retry(job Job, convert Converter) error {
	record, ok, err := p.feed.Read(job.seq)
	if err != nil {
		return err
	}
	if ok {
		if _, err := p.toRequest(convert, job.seq, record, job.values); err != nil {
			return err
		}
	}
	progress, err := p.readProgress()
	if err != nil {
		return err
	}
	return p.sweepAgain(progress)
}

// toRequest converts an entry, and checks the size of the result.
func (p *Publisher) toRequest(convert Converter, seq uint64, record []byte, values bool) ([]byte, error) {
	request, err := convert(seq, record, values)
	if len(request) > maxRequest {
		return nil, failure.New(failure.Limit, "entry %d of %s is too large to send: %d bytes, limit %d", seq, p.name, len(request), maxRequest)
	}
	return request, err
}
