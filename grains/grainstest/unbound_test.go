package grainstest_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

var (
	trialBegin  = grains.Write[struct{}, struct{}]("Trial", "Begin")
	trialExpire = grains.Write[int, struct{}]("Trial", "Expire")
	trialHear   = grains.Write[grains.Entry[int], struct{}]("Trial", "Hear")
	trialNews   = grains.NewFeed[int]("Trial", "news")
)

// trial returns a kind that binds only Begin.
func trial(begin func(*grains.Turn)) *grains.Kind {
	return grains.New("Trial", grains.OnWrite(trialBegin, func(_ *struct{}, t *grains.Turn, _ struct{}) (struct{}, error) {
		begin(t)
		return struct{}{}, nil
	})).Keeps(trialNews)
}

func TestAnUnboundMethodOfTheOwnKindFailsTheTurn(t *testing.T) {
	later := grains.After(72 * time.Hour)
	for name, begin := range map[string]func(*grains.Turn){
		"reminder":          func(t *grains.Turn) { trialExpire.Send(t, t.Key(), 1, later) },
		"reminder to other": func(t *grains.Turn) { trialExpire.Send(t, "other", 1, later) },
		"message":           func(t *grains.Turn) { trialExpire.Send(t, "other", 1) },
		"periodic reminder": func(t *grains.Turn) { trialExpire.Send(t, t.Key(), 1, grains.Named("n"), grains.Every(time.Hour)) },
		"task":              func(t *grains.Turn) { grains.NewTask[int, int]("Trial", "Begin").Start(t, 1, later) },
		"subscription":      func(t *grains.Turn) { trialNews.Subscribe(t, trialHear, "other") },
		"values":            func(t *grains.Turn) { grains.SubscribeValues(t, trialNews, trialExpire, "other") },
	} {
		t.Run(name, func(t *testing.T) {
			_, err := trialBegin.Call(t.Context(), grainstest.New(t, trial(begin)), "ann", struct{}{})
			if !errors.Is(err, failure.HandlerFailed) || !strings.Contains(err.Error(), "Trial has not bound that") {
				t.Errorf("got %v", err)
			}
		})
	}
}

func TestASubscriptionOfAnUnboundMethodCanEnd(t *testing.T) {
	w := grainstest.New(t, trial(func(t *grains.Turn) { trialNews.Unsubscribe(t, trialHear, "other") }))
	if _, err := trialBegin.Call(t.Context(), w, "ann", struct{}{}); err != nil {
		t.Error(err)
	}
}

func TestAReminderToAnUnboundMethodOfAnotherKindFailsTheTest(t *testing.T) {
	for method, want := range map[string]string{"Take": "", "Give": "Limiter has not bound Give"} {
		kind := trial(func(t *grains.Turn) {
			grains.Write[struct{}, struct{}]("Limiter", method).Send(t, "mail", struct{}{}, grains.After(72*time.Hour))
		})
		got := judge(t, func(w *grainstest.World) {
			if _, err := trialBegin.Call(t.Context(), w, "ann", struct{}{}); err != nil {
				t.Error(err)
			}
		}, kind, limiter(new(int)))
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: the test has reported %q, want %q", method, got, want)
		}
	}
}
