package main

import (
	"context"
	"errors"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// authorize lets anyone read the accounts, and lets users who have logged in write to them.
func authorize(ctx context.Context, call grains.Call, next func(context.Context) error) error {
	if call.Kind != "Account" {
		return errors.New("clients may use only accounts")
	}
	if !call.ReadOnly && call.Caller.User == "" {
		return failure.New(failure.Unauthenticated, "log in first")
	}
	return next(ctx)
}

func TestOnlyUsersWrite(t *testing.T) {
	w := grainstest.New(t, kinds(pretend{})...).Intercepted(authorize)
	if _, err := AccountAt(w, "alice").Deposit(t.Context(), 1); !errors.Is(err, failure.Unauthenticated) {
		t.Errorf("an anonymous caller got %v", err)
	}
	if _, err := AccountAt(w.As(grains.Caller{User: "alice"}), "alice").Deposit(t.Context(), 1); err != nil {
		t.Error(err)
	}
}
