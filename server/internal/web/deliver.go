package web

import (
	"context"
	"slices"

	"github.com/quern-io/quern/internal/security/conceal"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// checkKey is the context key for the function of CheckingUpdates.
type checkKey struct{}

// CheckingUpdates returns a context whose watches and feeds call check between reading an update and sending it.
// An error ends the stream without that update.
func CheckingUpdates(ctx context.Context, check func(context.Context) error) context.Context {
	return context.WithValue(ctx, checkKey{}, check)
}

// Delivering returns a function that passes updates to send if and as the client of ctx may see them.
func Delivering(ctx context.Context, send func(*invoke.Update) error) func(*invoke.Update) error {
	send = concealing(ctx, send)
	check, ok := ctx.Value(checkKey{}).(func(context.Context) error)
	if !ok {
		return send
	}
	return func(u *invoke.Update) error {
		if err := check(ctx); err != nil {
			return err
		}
		return send(u)
	}
}

// concealing applies package conceal to each update.
func concealing(ctx context.Context, send sendUpdate) sendUpdate {
	if !conceal.Applies(ctx) {
		return send
	}
	return func(u *invoke.Update) error {
		shown := *u
		shown.Reply = conceal.For(ctx, u.Reply)
		shown.Entries = slices.Clone(u.Entries)
		for i, e := range u.Entries {
			shown.Entries[i].Value = conceal.For(ctx, e.Value)
		}
		return send(&shown)
	}
}
