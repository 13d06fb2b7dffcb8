// Package kiln defines the kinds in the recorded data that use floats in indexes, tables that expire, and the options
// and upgrades of jobs and runs.
package kiln

import (
	"strconv"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

// Century outlasts the offset of the recording's clock.
const Century = 100 * 365 * 24 * time.Hour

// Postponed is the request of a job that asks for a later attempt in the program that records the data.
const Postponed = "postponed"

// Kiln is the state of a grain. Its field has another name in the store.
type Kiln struct {
	Degrees float64 `json:"heat"`
}

// Heat is the value of the index ByHeat.
type Heat struct {
	Degrees float64
	Rounded float32
}

type none = struct{}

var (
	// Measure sets the temperature. It adds two readings, of which one has expired.
	Measure = grains.Write[float64, none]("Kiln", "Measure")
	// Readings counts the readings.
	Readings = grains.Read[none, int]("Kiln", "Readings")
	// Submit sends a job to the queue of Shelves that has the kiln's key.
	Submit = grains.Write[workflow.Job[string], none]("Kiln", "Submit")
	// ByHeat has each kiln.
	ByHeat = grains.NewIndex[Kiln, Heat]("Kiln", "byHeat")

	// Shelves is served by workers, in order. Its requests have version 2.
	Shelves = workflow.NewQueue[string, string]("Shelves").UpgradeRequest(workflow.UpgradeJob(1, spell))
	// Glazes is served by a function, with one attempt for each job.
	Glazes = workflow.NewQueue[string, string]("Glazes")
	// Firings is served by runs of Firing.
	Firings = workflow.NewQueue[string, string]("Firings")
	// Firing returns its request and the value of Open. It has a timeout, and its requests have version 2.
	Firing = workflow.New[string, string]("Firing").UpgradeRequest(grains.UpgradeValue(1, spell))
	// Open ends a run of Firing.
	Open = workflow.NewSignal[string]("Firing", "Open")
	// Batch adds a job to the queue of Firings that has the run's key, and returns its result.
	Batch = workflow.New[string, string]("Batch")

	readings = grains.NewTable[time.Time, float64]("Kiln", "readings").KeepFor(time.Hour)
)

func spell(n int) (string, error) { return strconv.Itoa(n), nil }

// Kinds returns the kinds.
func Kinds(recording bool) []*grains.Kind {
	glaze := func(_ *workflow.Attempt, request string) (string, error) {
		if recording && request == Postponed {
			return "", grains.Later(100 * time.Millisecond)
		}
		return request, nil
	}
	return []*grains.Kind{
		grains.New("Kiln",
			grains.OnWrite(Measure, (*Kiln).measure),
			grains.OnWrite(Submit, (*Kiln).submit),
			grains.OnRead(Readings, (*Kiln).count),
			grains.OnIndex(ByHeat, (*Kiln).heat)).Keeps(readings),
		Shelves.Kind(workflow.Limits{Ordered: true, Retries: workflow.Retries{Timeout: time.Hour}}, nil),
		Glazes.Kind(workflow.Limits{Retries: workflow.Retries{Attempts: 1}}, glaze),
		Firings.KindFor(workflow.Limits{}, Firing),
		Firing.Kind(fire, workflow.OnSignal(Open), workflow.Timeout(48*time.Hour)),
		Batch.Kind(batch),
	}
}

func (k *Kiln) measure(t *grains.Turn, degrees float64) (none, error) {
	k.Degrees = degrees
	readings.Put(t, t.Now(), degrees)
	readings.Put(t, t.Now().Add(-2*time.Hour), degrees)
	return none{}, nil
}

func (*Kiln) submit(t *grains.Turn, job workflow.Job[string]) (none, error) {
	Shelves.Add.Send(t, t.Key(), job)
	return none{}, nil
}

func (*Kiln) count(v *grains.View, _ none) (int, error) { return readings.Len(v), nil }

func (k *Kiln) heat() []Heat { return []Heat{{k.Degrees, float32(k.Degrees)}} }

func fire(w *workflow.Run, request string) (string, error) {
	value, err := Open.Wait(w, 24*time.Hour)
	return request + " " + value, err
}

func batch(w *workflow.Run, request string) (string, error) {
	return Firings.Do(w, w.Key(), workflow.Job[string]{Request: request, Interruptible: true})
}
