package messaging

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// withReminders returns a shard that has reminders, and then one failing message.
func withReminders(t *testing.T, count int) *fake {
	t.Helper()
	f := newFake(t)
	for i := range count {
		f.store(fmt.Sprintf("%04d", i), &storev1.MessageRecord{NextAtMs: kind.MaxDue})
	}
	f.store("failing", f.failing())
	return f
}

func (f *fake) commit() {
	var b commit.Buffer
	f.table.Encode(&b)
	f.Commit(b.Records...)
	f.table.Committed()
}

// write stores a message as the shard itself does.
func (f *fake) write(key string, msg *storev1.MessageRecord) {
	f.table.Storing(kind.Address{Kind: "K", Key: key}, msg)
	f.store(key, msg)
}

// surveyAgain starts the next activation, and checks how many messages its survey reads and finds.
func (f *fake) surveyAgain(t *testing.T, reads, stuck int) *fake {
	t.Helper()
	f.table.Reset()
	f = startFake(f.Restart())
	read := 0
	f.Store.OnScan(func(scan faultstore.Scan) error {
		yield := scan.Yield
		scan.Yield = func(key, value []byte) bool {
			if key[0] == record.TableMail {
				read++
			}
			return yield(key, value)
		}
		return scan.Do()
	})
	f.table.Start()
	f.Run()
	f.commit()
	if read != reads || f.table.failing != stuck {
		t.Fatalf("read %d messages and found %d, want %d and %d", read, f.table.failing, reads, stuck)
	}
	return f
}

func TestSurveyReadsOnlyFailedInboxesAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := withReminders(t, 100).surveyAgain(t, 101, 1).surveyAgain(t, 1, 1)
		f.write("later", f.failing())
		f.table.Encode(new(commit.Buffer))
		f.table.Rollback()
		f.commit()
		f = f.surveyAgain(t, 2, 2)

		f.Shard = f.Restart() // an earlier release
		f.store("unlisted", f.failing())
		f = f.surveyAgain(t, 103, 3).surveyAgain(t, 3, 3)

		for i := range maxFailed {
			f.write(fmt.Sprint("many", i), f.failing())
			f.commit()
		}
		f.surveyAgain(t, 103+maxFailed, 3+maxFailed)
	})
}

func TestSurveyResumesInTheNextActivation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := withReminders(t, pageRecords+5)
		f.Store.OnScan(func(scan faultstore.Scan) error {
			if len(scan.From) > 1 { // the second page
				return faultstore.ErrInjected
			}
			return scan.Do()
		})
		f.table.Start()
		f.Run()
		f.commit()
		f.surveyAgain(t, 6, 1)
	})
}
