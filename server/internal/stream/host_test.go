package stream

import (
	"testing"
	"testing/synctest"
	"time"
)

// timedJob is a job that takes a fixed time.
type timedJob struct{ takes, allowance time.Duration }

func (j timedJob) Run()                     { <-time.After(j.takes) }
func (j timedJob) Start()                   { go j.Run() }
func (j timedJob) Allowance() time.Duration { return j.allowance }

// TestReaderPausesAfterALongJob checks for how long a reader leaves jobs to the workers after it has run one.
func TestReaderPausesAfterALongJob(t *testing.T) {
	t.Parallel()
	for job, want := range map[timedJob]time.Duration{
		{takes: longJob}:                         0,
		{takes: 2 * longJob}:                     2 * longJob * hostPause,
		{takes: 2 * longJob, allowance: longJob}: 0,
		{takes: 3 * longJob, allowance: longJob}: 3 * longJob * hostPause,
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &stream{service: new(Service), now: time.Now()}
			if !s.Take(job) {
				t.Fatal("the first job was refused")
			}
			s.runJob(new(reader))
			ended := time.Now()
			for s.now = ended; !s.Take(job); {
				s.now = s.now.Add(longJob)
			}
			if got := s.now.Sub(ended); got != want {
				t.Errorf("after the job %+v, the pause lasted %v, want %v", job, got, want)
			}
		})
	}
}

func TestAJobThatHasEndedIsCheckedOnlyOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &stream{service: new(Service), now: time.Now()}
		s.Take(timedJob{})
		s.runJob(new(reader))
		time.Sleep(hostCheck)
		synctest.Wait()
		if s.host.watched.Load() {
			t.Error("the stream is still watched after the first check")
		}
	})
}
