package main

import (
	"errors"
	"slices"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// TestCustomerVersions runs three versions of the program on the same data.
func TestCustomerVersions(t *testing.T) {
	ctx, w := t.Context(), grainstest.Strict(t)
	deploy := func(kind *grains.Kind) {
		t.Helper()
		if err := w.Deploy(kind); err != nil {
			t.Fatal(err)
		}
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

	deploy(v1)
	write(t, w, AddContact, "home", "alice", home)
	write(t, w, AddContact, "home", "bob", home)

	deploy(v2)
	write(t, w, AddContact, "work", "bob", work)

	deploy(customers)
	write(t, w, AddContact, "phone", "bob", phone)
	for key, want := range map[string][]Contact{"alice": {home}, "bob": {home, work, phone}, "carol": nil} {
		if got, err := ListContacts.Call(ctx, w, key, struct{}{}); !slices.Equal(got, want) || err != nil {
			t.Errorf("%s: got %v, %v; want %v", key, got, err, want)
		}
	}

	// After a rollback, only the grain that version 3 has written is unavailable.
	deploy(v2)
	write(t, w, AddContact, "work", "alice", work)
	if _, err := AddContact.Call(ctx, w, "bob", work); !errors.Is(err, failure.StateTooNew) {
		t.Errorf("got %v, want %v", err, failure.StateTooNew)
	}
}
