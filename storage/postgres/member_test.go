//go:build system

package postgres_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/quern-io/quern/storage/postgres"
)

// TestMembersShareAStore checks that the members of one cluster can share a store, and that other
// nodes cannot use that store at the same time.
func TestMembersShareAStore(t *testing.T) {
	t.Parallel()
	server := commonServer(t)
	member := postgres.Hasty(postgres.Options{URL: server.URL(schema()), Cluster: "blue"})
	first, second := open(t, member), open(t, member)
	if first.Info() != second.Info() {
		t.Errorf("%+v and %+v", first.Info(), second.Info())
	}
	foreign, lone := member, member
	foreign.Cluster = "green"
	lone.Cluster, lone.Lone = "", true
	for want, o := range map[error]postgres.Options{postgres.ErrCluster: foreign, postgres.ErrTaken: lone} {
		if _, err := postgres.Open(t.Context(), o); !errors.Is(err, want) || !strings.Contains(err.Error(), "schema=NAME") {
			t.Errorf("got %v, want %v", err, want)
		}
	}
	if err := errors.Join(first.Close(t.Context()), second.Close(t.Context())); err != nil {
		t.Error(err)
	}

	// A single node can use the cluster's schema now. Members are rejected while that node is
	// running.
	alone := open(t, lone)
	defer func() { _ = alone.Close(context.WithoutCancel(t.Context())) }()
	if _, err := postgres.Open(t.Context(), member); !errors.Is(err, postgres.ErrTaken) {
		t.Errorf("a member beside a single node: %v", err)
	}
}

// TestSchemaWithoutClusters checks that the cluster column is added to a schema that lacks the
// column.
func TestSchemaWithoutClusters(t *testing.T) {
	t.Parallel()
	f := commonFarm(t)
	o := postgres.Hasty(postgres.Options{URL: f.url(0)})
	if err := open(t, o).Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.exec(t, 0, `ALTER TABLE SCHEMA.meta DROP COLUMN cluster`)
	o.Cluster = "blue"
	for range 2 {
		if err := open(t, o).Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}
