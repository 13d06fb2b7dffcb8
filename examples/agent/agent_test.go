package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains/grainstest"
)

// chat is Ann's conversation in a test world. A world runs each successful Think twice, as after a crash,
// so a whole reply costs twice its tokens.
type chat struct {
	ConversationHandle

	t     *testing.T
	world *grainstest.World
	mails atomic.Int32 // counts the calls of the mailer
}

// inChat runs a test in virtual time.
func inChat(t *testing.T, model Model, mailer Mailer, test func(*chat)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &chat{t: t}
		c.world = grainstest.New(t, NewConversationKind(func(ctx context.Context, m Mail) error {
			c.mails.Add(1)
			return mailer(ctx, m)
		}, model))
		c.ConversationHandle = ConversationAt(c.world, "ann")
		test(c)
	})
}

// pass lets time pass.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (c *chat) ask(question string) {
	c.t.Helper()
	must(c.t, c.Ask(c.t.Context(), question))
}

func (c *chat) look() Screen {
	c.t.Helper()
	s, err := c.Look(c.t.Context())
	must(c.t, err)
	return s
}

// want checks that the conversation is idle, with these tokens spent and these last messages.
func (c *chat) want(spent int, messages ...string) {
	c.t.Helper()
	s, got := c.look(), ""
	for _, m := range s.Messages {
		got += "|" + m.Value.Role + ": " + m.Value.Text
	}
	if s.Phase != idle || s.Spent != spent || !strings.HasSuffix(got, "|"+strings.Join(messages, "|")) {
		c.t.Errorf("got the phase %q, %d tokens and %.300q, want %d tokens and %.300q", s.Phase, s.Spent, got, spent, messages)
	}
}

// says returns a model that writes a word of 3 tokens each second, and then ends with err.
func says(text string, err error) Model {
	return func(ctx context.Context, _ []Message) iter.Seq2[Piece, error] {
		return func(yield func(Piece, error) bool) {
			for word := range strings.SplitAfterSeq(text, " ") {
				if !yield(Piece{Text: word, Tokens: 3}, pause(ctx, time.Second)) {
					return
				}
			}
			if err != nil {
				yield(Piece{}, err)
			}
		}
	}
}

func TestModelGetsTheConversationSoFar(t *testing.T) {
	echo := func(ctx context.Context, prompt []Message) iter.Seq2[Piece, error] {
		var text string
		for _, m := range prompt {
			text += m.Role[:1] + "(" + m.Text + ")"
		}
		return says(text, nil)(ctx, prompt)
	}
	inChat(t, echo, nil, func(c *chat) {
		for _, question := range []string{"1", "1", "2"} { // the second is a retry
			must(c.t, c.IdempotencyKey(question).Ask(c.t.Context(), question))
			pass(time.Minute)
		}
		c.want(2*2*3, "user: 1", "assistant: u(1)", "user: 2", "assistant: u(1)a(u(1))u(2)")
	})
}

func TestStop(t *testing.T) {
	inChat(t, says("a b c d", nil), nil, func(c *chat) {
		c.ask("Hi")
		pass(2500 * time.Millisecond)
		for range 2 {
			must(c.t, c.Stop(c.t.Context()))
		}
		pass(0)
		c.want(2*3, "user: Hi", "assistant: a b ", "note: Stopped.")

		c.ask("Again")
		must(c.t, c.Stop(c.t.Context()))
		pass(time.Hour)
		c.want(2*3, "note: Stopped.", "user: Again", "note: Stopped.")
	})
}

func TestEachFailedAttemptIsPaidFor(t *testing.T) {
	inChat(t, says("a b", errors.New("the key sk-1 is invalid")), nil, func(c *chat) {
		c.ask("Hi")
		pass(time.Minute)
		c.want(3*2*3, "user: Hi", "assistant: a b", "note: The model has failed. Please try again.")
	})
}

func TestCrashInMidStream(t *testing.T) {
	inChat(t, says("a b c d", nil), nil, func(c *chat) {
		c.ask("Hi")
		pass(2500 * time.Millisecond)
		c.world.Crash()
		pass(time.Minute)
		c.want((2+2*4)*3, "user: Hi", "assistant: a b c d")
	})
}

func TestLongReplyNeedsNoTimeout(t *testing.T) {
	text := strings.Repeat("a ", 199) + "z"
	inChat(t, says(text, nil), nil, func(c *chat) {
		c.ask("Hi")
		pass(10 * time.Minute)
		c.want(2*200*3, "user: Hi", "assistant: "+text)
	})
}

func TestStalledReplyEnds(t *testing.T) {
	stalls := func(ctx context.Context, _ []Message) iter.Seq2[Piece, error] {
		return func(yield func(Piece, error) bool) {
			if yield(Piece{Text: "a", Tokens: 3}, nil) {
				yield(Piece{}, pause(ctx, time.Hour))
			}
		}
	}
	inChat(t, stalls, nil, func(c *chat) {
		c.ask("Hi")
		pass(10 * time.Minute)
		c.want(3*3, "user: Hi", "assistant: a", "note: The model has failed. Please try again.")
	})
}

func TestBudgetIsNeverExceeded(t *testing.T) {
	inChat(t, says(strings.Repeat("a ", budget), nil), nil, func(c *chat) {
		c.ask("Hi")
		pass(time.Hour)
		c.want(budget-budget%3, "assistant: "+strings.Repeat("a ", budget/3), "note: The budget is used up.")
	})
}

func TestModelIsNotCalledWithoutTokens(t *testing.T) {
	var calls atomic.Int32
	costly := func(context.Context, []Message) iter.Seq2[Piece, error] {
		calls.Add(1)
		return func(yield func(Piece, error) bool) { yield(Piece{Text: "a", Tokens: budget}, nil) }
	}
	inChat(t, costly, nil, func(c *chat) {
		c.ask("Hi")
		pass(time.Minute)
		c.want(budget, "user: Hi", "assistant: a", "note: The budget is used up.")
		if err := c.Ask(c.t.Context(), "More"); !errors.Is(err, NoTokens) || calls.Load() != 1 {
			c.t.Errorf("got %v after %d calls of the model, want %v after 1", err, calls.Load(), NoTokens)
		}
	})
}

// mails is a model that proposes an email, and then acknowledges the result. Each reply has 5 tokens.
func mails(_ context.Context, prompt []Message) iter.Seq2[Piece, error] {
	return func(yield func(Piece, error) bool) {
		if prompt[len(prompt)-1].Role == "tool" {
			yield(Piece{Text: "OK", Tokens: 5}, nil)
		} else if yield(Piece{Text: "Draft", Tokens: 1}, nil) {
			yield(Piece{Mail: &Mail{To: "bob@example.com"}, Tokens: 4}, nil)
		}
	}
}

func TestApproval(t *testing.T) {
	const mayHave = "tool: The email may have been sent. Check before you send it again."
	decide := func(c *chat, approved bool) { must(c.t, c.Decide(c.t.Context(), Decision{2, approved})) }
	approve := func(c *chat) { decide(c, true); pass(0) }
	stop := func(c *chat) { must(c.t, c.Stop(c.t.Context())) }
	for name, row := range map[string]struct {
		act     func(*chat)
		mailer  error
		mails   int32
		replies int
		want    []string
	}{
		"approved":       {approve, nil, 1, 2, []string{"tool: The email was sent.", "assistant: OK"}},
		"after a crash":  {func(c *chat) { c.world.Crash(); approve(c) }, nil, 1, 2, []string{"tool: The email was sent.", "assistant: OK"}},
		"declined":       {func(c *chat) { decide(c, false) }, nil, 0, 2, []string{"tool: Declined. The email was not sent.", "assistant: OK"}},
		"ignored":        {func(*chat) {}, nil, 0, 1, []string{"tool: Nobody decided in time. The email was not sent."}},
		"stopped":        {stop, nil, 0, 1, []string{"tool: Stopped. The email was not sent."}},
		"refused":        {approve, failure.Refusal("NO_MAILBOX"), 1, 2, []string{"tool: The mail server refused the email.", "assistant: OK"}},
		"failed":         {approve, errors.New("connection reset"), 1, 1, []string{mayHave}},
		"stop in a send": {func(c *chat) { approve(c); stop(c) }, nil, 1, 1, []string{mayHave}},
		"cut by a crash": {func(c *chat) { approve(c); c.world.Crash() }, nil, 1, 1, []string{mayHave}},
	} {
		t.Run(name, func(t *testing.T) {
			mailer := func(ctx context.Context, m Mail) error { return errors.Join(pretendToSend(ctx, m), row.mailer) }
			inChat(t, mails, mailer, func(c *chat) {
				c.ask("Hi")
				pass(time.Minute)
				if err := c.Decide(c.t.Context(), Decision{1, true}); !errors.Is(err, NotAsking) {
					c.t.Errorf("the approval of another email got %v", err)
				}
				row.act(c)
				pass(time.Hour)
				if err := c.Decide(c.t.Context(), Decision{2, true}); !errors.Is(err, NotAsking) || c.mails.Load() != row.mails {
					c.t.Errorf("a late approval got %v, and the mailer %d calls, want %d", err, c.mails.Load(), row.mails)
				}
				c.want(row.replies*2*5, append([]string{"user: Hi", "assistant: Draft"}, row.want...)...)
			})
		})
	}
}

// TestCrashAtEachCommit compares the budget with the pieces that a follower gets.
func TestCrashAtEachCommit(t *testing.T) {
	for commit := range 30 {
		t.Run(fmt.Sprint(commit), func(t *testing.T) {
			inChat(t, mails, pretendToSend, func(c *chat) {
				ctx := c.t.Context()
				c.world.CrashAt(commit)
				for range 2 { // a call that the crash has hit is repeated
					_ = c.IdempotencyKey("ask").Ask(ctx, "Hi")
					pass(time.Minute)
					_ = c.IdempotencyKey("decide").Decide(ctx, Decision{2, true})
					pass(time.Minute)
				}
				c.world.CrashAt(0)
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				tokens := 0
				for entry, err := range Pieces.Follow(ctx, c.world, "ann", 0) {
					if err == nil {
						tokens += entry.Value.Tokens
					}
				}
				if s := c.look(); s.Phase != idle || s.Spent != tokens || len(s.Messages) < 3 || len(s.Messages) > 4 || c.mails.Load() > 1 {
					c.t.Errorf("after %d tokens and %d emails, got %+v", tokens, c.mails.Load(), s)
				}
			})
		})
	}
}

func TestRefusedQuestions(t *testing.T) {
	inChat(t, says("a", nil), nil, func(c *chat) {
		c.ask("Hi")
		for question, want := range map[string]error{" ": BadQuestion, strings.Repeat("?", maxQuestionBytes+1): BadQuestion, "Hello?": Busy} {
			if err := c.Ask(c.t.Context(), question); !errors.Is(err, want) {
				c.t.Errorf("%.10q got %v, want %v", question, err, want)
			}
		}
		pass(time.Minute)
		c.want(2*3, "user: Hi", "assistant: a")
	})
}

func TestGuestsReachOnlyTheirOwnConversation(t *testing.T) {
	w := grainstest.New(t, NewConversationKind(pretendToSend, mails))
	site := routes(w.Web(open...))
	for _, row := range []struct {
		token, method string
		want          int
	}{
		{"ann", "Look", http.StatusOK},
		{"ann", "Write", http.StatusForbidden},
		{"bob", "Look", http.StatusForbidden},
		{"bob", "Stop", http.StatusForbidden},
	} {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/api/Conversation/"+row.method+"?key="+guest("ann"), strings.NewReader("{}"))
		r.Header.Set("Content-Type", "application/json")
		r.AddCookie(&http.Cookie{Name: "guest", Value: row.token})
		got := httptest.NewRecorder()
		site.ServeHTTP(got, r)
		if got.Code != row.want {
			t.Errorf("%s got %d for %s, want %d: %s", row.token, got.Code, row.method, row.want, got.Body)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
