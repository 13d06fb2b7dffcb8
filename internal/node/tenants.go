package node

import (
	"context"
	"encoding/json"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// checkWritten returns an error unless the keys that a write names belong to the tenant of its own key.
func (w *web) checkWritten(ctx context.Context, rules []*kind.Ask, call grains.Call, reached []string) error {
	tenant := grains.Tenant(call.Key)
	for _, key := range reached {
		if grains.Tenant(key) != tenant {
			return failure.New(failure.Denied, "the request names the key %.200q, which does not belong to %q; begin it with %q",
				key, tenant, tenant+"/")
		}
		if err := w.checkTag(ctx, rules, call.Kind, key); err != nil {
			return err
		}
	}
	return w.checkTag(ctx, rules, call.Kind, call.Key)
}

// checkTag denies a new grain whose tag belongs to another tenant, because it would appear in that tenant's queries.
// A grain that exists passes, so that nobody can lock it by registering its tag as a name.
func (w *web) checkTag(ctx context.Context, rules []*kind.Ask, of grains.Name, key string) error {
	tag, tenant := keyspace.Tag(key), grains.Tenant(key)
	other := grains.Tenant(tag)
	if other == tenant || other == "" {
		return nil
	}
	if err := keyspace.Check(key); err != nil {
		return err
	}
	for _, rule := range rules {
		taken, err := w.node.hasGrain(ctx, rule.Kind, other)
		exists := false
		if taken {
			exists, err = w.node.hasGrain(ctx, string(of), key)
		}
		if err != nil {
			return w.asker.failed(ctx, rule, other, err)
		}
		if taken && !exists {
			return failure.New(failure.Denied, "the key %.200q has the tag %.200q, which does not belong to %q; remove the braces, or begin the tag with %q",
				key, tag, tenant, tenant+"/")
		}
	}
	return nil
}

// hasGrain reports whether the store has a state or a collection of a grain.
func (n *Node) hasGrain(ctx context.Context, of, key string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	quoted, _ := json.Marshal(key) // a string can always be encoded
	page, err := n.runtime.FindGrains(ctx, &quernv1.KeyServiceFindRequest{
		Kind: of, Tag: keyspace.Tag(key), From: string(quoted), To: string(quoted), KeysOnly: true, Limit: 1,
	})
	if err != nil || len(page.GetGrains()) > 0 {
		return err == nil, err
	}
	listed := &quernv1.ListedKey{Key: key}
	err = n.runtime.DescribeCollections(ctx, of, []*quernv1.ListedKey{listed})
	return len(listed.GetCollections()) > 0, err
}
