package main

import (
	"errors"
	"slices"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// TestCustomerVersions runs three versions of the program on one data directory.
func TestCustomerVersions(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	run := func(kind *grains.Kind, use func(*quern.Node)) {
		t.Helper()
		node, err := quern.Open(ctx, quern.Config{DataDir: dir, Shards: 1, Kinds: []*grains.Kind{kind}})
		if err != nil {
			t.Fatal(err)
		}
		defer func() {
			if err := node.Close(ctx); err != nil {
				t.Error(err)
			}
		}()
		use(node)
	}
	v1 := grains.New("Customer", grains.OnWrite(AddContact, func(c *customerV1, _ *grains.Turn, in Contact) (int, error) {
		c.Email = in.Address
		return 1, nil
	}))
	v2 := grains.New("Customer",
		grains.Upgrade(1, func(old *customerV1, c *customerV2) error {
			c.Emails = []string{old.Email}
			return nil
		}),
		grains.OnWrite(AddContact, func(c *customerV2, _ *grains.Turn, in Contact) (int, error) {
			c.Emails = append(c.Emails, in.Address)
			return len(c.Emails), nil
		}))
	home, work, phone := Contact{"email", "home@example.com"}, Contact{"email", "work@example.com"}, Contact{"phone", "555-0100"}

	run(v1, func(node *quern.Node) {
		write(t, node, AddContact, "home", "alice", home)
		write(t, node, AddContact, "home", "bob", home)
	})
	run(v2, func(node *quern.Node) { write(t, node, AddContact, "work", "bob", work) })
	run(customers, func(node *quern.Node) {
		write(t, node, AddContact, "phone", "bob", phone)
		for key, want := range map[string][]Contact{"alice": {home}, "bob": {home, work, phone}, "carol": nil} {
			if got, err := ListContacts.Call(ctx, node, key, struct{}{}); !slices.Equal(got, want) || err != nil {
				t.Errorf("%s: got %v, %v; want %v", key, got, err, want)
			}
		}
	})
	// After a rollback, only the grain that version 3 has written is unavailable.
	run(v2, func(node *quern.Node) {
		write(t, node, AddContact, "work", "alice", work)
		if _, err := AddContact.Call(ctx, node, "bob", work); !errors.Is(err, failure.StateTooNew) {
			t.Errorf("got %v, want %v", err, failure.StateTooNew)
		}
	})
}
