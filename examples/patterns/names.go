package main

import (
	"context"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

const NameTaken = failure.Refusal("NAME_TAKEN")

// Member is a user, whose key never changes.
//
//quern:kind
type Member struct{ Name string }

//quern:kind
type Nickname struct {
	Owner  string
	Claims int // an owner can claim the name again before its release has arrived
}

func (n *Nickname) Claim(_ *grains.Turn, member string) error {
	if n.Claims > 0 && n.Owner != member {
		return NameTaken
	}
	n.Owner = member
	n.Claims++
	return nil
}

//quern:internal
func (n *Nickname) release(t *grains.Turn) {
	n.Claims--
	if n.Claims == 0 {
		t.Delete()
	}
}

func (m *Member) SetName(t *grains.Turn, name string) {
	if m.Name != "" {
		SendToNickname(t, m.Name).release()
	}
	m.Name = name
}

// Rename also gives a member the first name.
func Rename(ctx context.Context, to handles.Invoker, id, member, name string) error {
	txn := handles.NewTxn(to, member).IdempotencyKey(id)
	NicknameIn(txn, name).Claim(member)
	MemberIn(txn, member).SetName(name)
	return txn.Commit(ctx)
}
