package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// newWorld runs conversations with a model whose service is the given handler.
func newWorld(t *testing.T, handler http.HandlerFunc) *grainstest.World {
	t.Helper()
	service := httptest.NewServer(handler)
	t.Cleanup(service.Close)
	return grainstest.New(t, kinds(Model{URL: service.URL})...)
}

func ask(t *testing.T, w *grainstest.World, question string) {
	t.Helper()
	err := ConversationAt(w, "c").Ask(t.Context(), question)
	must(t, err)
}

// transcript returns what a follower shows after all events so far.
func transcript(t *testing.T, w *grainstest.World) string {
	t.Helper()
	s := screen{out: io.Discard}
	must(t, converse(t.Context(), w, "c", strings.NewReader(""), &s))
	return s.text()
}

func TestModelGetsTheConversationSoFar(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w http.ResponseWriter, r *http.Request) {
		var in completionRequest
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
			t.Error(err)
		}
		for _, m := range in.Messages[1:] {
			sendToken(w, m.Role[:1]+"("+m.Content+")")
		}
		fmt.Fprint(w, ": a comment\n\ndata: {\"choices\":[]}\r\n\r\ndata: [DONE]\n\n")
	})
	for _, question := range []string{"1", "2"} {
		ask(t, w, question)
		w.Settle()
	}
	if got, want := transcript(t, w), "you: 1\nagent: u(1)\n\nyou: 2\nagent: u(1)a(u(1))u(2)\n\n"; got != want {
		t.Errorf("the transcript is %q, want %q", got, want)
	}
}

func TestAnswerContinuesAfterAWait(t *testing.T) {
	t.Parallel()
	w := newWorld(t, standIn(time.Microsecond))
	ask(t, w, "Remind me")
	w.Settle()
	w.Crash()
	w.Advance(19 * time.Second)
	if err := ConversationAt(w, "c").Ask(t.Context(), "Is it time?"); !errors.Is(err, Busy) {
		t.Errorf("a question during the wait got %v, want %v", err, Busy)
	}
	step := w.As(grains.Caller{Kind: "Answer", Key: "c#1"})
	if err := ConversationAt(step, "c").Emit(t.Context(), Piece{Writer{1, 0, 1}, Event{wrote, "late"}}); !errors.Is(err, Superseded) {
		t.Errorf("a replaced attempt got %v, want %v", err, Superseded)
	}
	w.Advance(time.Second)
	if got, want := transcript(t, w), "[wait 20s]\nagent: Here is your reminder.\n\n"; !strings.HasSuffix(got, want) {
		t.Errorf("the transcript is %q, want it to end with %q", got, want)
	}
}

func TestStopEndsTheRequest(t *testing.T) {
	t.Parallel()
	ended := make(chan struct{})
	w := newWorld(t, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // so that the server notices when the request is canceled
		sendToken(w, "Once upon")
		<-r.Context().Done()
		close(ended)
	})
	ask(t, w, "Tell a story")
	for entry, err := range Events.Follow(t.Context(), w, "c", 0) {
		must(t, err)
		if entry.Value.Type == wrote {
			break
		}
	}
	if err := ConversationAt(w, "c").Ask(t.Context(), "Are you there?"); !errors.Is(err, Busy) {
		t.Errorf("a second question got %v, want %v", err, Busy)
	}
	must(t, submit(t.Context(), w, "c", "/stop"))
	<-ended
	w.Advance(time.Hour)
	if got, want := transcript(t, w), "you: Tell a story\nagent: Once upon [stopped]\n\n"; got != want {
		t.Errorf("the transcript is %q, want %q", got, want)
	}
}

func TestFailuresOfTheService(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		respond  func(http.ResponseWriter)
		requests int32
		want     string
	}{
		"overloaded":   {func(w http.ResponseWriter) { w.WriteHeader(http.StatusTooManyRequests) }, 5, "status 429"},
		"unauthorized": {func(w http.ResponseWriter) { w.WriteHeader(http.StatusUnauthorized) }, 1, "REJECTED"},
		"cut off":      {func(w http.ResponseWriter) { sendToken(w, "Half") }, 5, "agent: Half [failed"},
		"malformed":    {func(w http.ResponseWriter) { fmt.Fprint(w, "data: {\n\n") }, 5, "cannot decode"},
		"error event":  {func(w http.ResponseWriter) { fmt.Fprint(w, "data: {\"error\":{}}\n\ndata: [DONE]\n\n") }, 5, "reported an error"},
		"endless": {func(w http.ResponseWriter) {
			for range 3 {
				sendToken(w, strings.Repeat("a", maxAnswerBytes/2))
			}
		}, 1, "TOO_LONG"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var requests atomic.Int32
			w := newWorld(t, func(w http.ResponseWriter, _ *http.Request) {
				requests.Add(1)
				c.respond(w)
			})
			ask(t, w, "Hello")
			w.Advance(time.Hour)
			if got := transcript(t, w); !strings.Contains(got, c.want) || requests.Load() != c.requests {
				t.Errorf("after %d requests the transcript is %.300q, want %d requests and %q", requests.Load(), got, c.requests, c.want)
			}
		})
	}
}

func TestBadQuestions(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, kinds(Model{})...)
	for _, question := range []string{" ", strings.Repeat("?", maxQuestionBytes+1)} {
		if err := ConversationAt(w, "c").Ask(t.Context(), question); !errors.Is(err, BadQuestion) {
			t.Errorf("a question of %d bytes got %v, want %v", len(question), err, BadQuestion)
		}
	}
}

func TestTerminalErasesOnlyForANewAttempt(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	s := screen{out: &out, terminal: true}
	for _, e := range []Event{{asked, "Hi"}, {began, ""}, {wrote, "Hel" + eraseTerminal}, {began, ""}, {wrote, "Hey"}, {answered, ""}} {
		s.apply(e)
	}
	if got, want := out.String(), "you: Hi\nagent: Hel[H[2J"+eraseTerminal+"you: Hi\nagent: Hey\n\n"; got != want {
		t.Errorf("the terminal got %q, want %q", got, want)
	}
}

func TestClientsCannotSpeakForTheModel(t *testing.T) {
	t.Parallel()
	w := newWorld(t, http.NotFound)
	if err := ConversationAt(w, "c").Emit(t.Context(), Piece{Event: Event{wrote, "forged"}}); !errors.Is(err, failure.Denied) {
		t.Errorf("got %v, want DENIED", err)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
