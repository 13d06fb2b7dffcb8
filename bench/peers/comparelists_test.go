//go:build long

package peers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const listPage = 10_000

// TestCompareLists reads 1,000,000 keys with their values through one connection, page by page.
func TestCompareLists(t *testing.T) {
	rounds, d := comparison(t)
	keys := Keys("page:", 1_000_000)
	whole := func(name string, list func() int) Contender {
		return Contender{name, func(context.Context, time.Duration) (float64, error) {
			began := time.Now()
			if n := list(); n != len(keys) {
				return 0, fmt.Errorf("%d keys of %d", n, len(keys))
			}
			return float64(len(keys)) / time.Since(began).Seconds(), nil
		}}
	}
	result, err := Compare(t.Context(), rounds, d, whole(quernList(t, keys)), whole(redisList(t, keys)), whole(etcdList(t, keys)))
	report(t, result, err)
	var figures table
	figures.compare("keys with values", ratioColumn, result, 0, 1, 2)
	figures.publish(t)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func quernList(t *testing.T, keys []string) (name string, list func() int) {
	t.Helper()
	binary, err := nodeproc.Build(t.Context(), t.TempDir(), false)
	must(t, err)
	c := connect(t, startQuern(t, binary, t.TempDir(), quern.StoreEmbedded), client.Options{})
	for some := range slices.Chunk(keys, listPage) {
		_, err := handles.AddMany(t.Context(), c, some, nil)
		must(t, err)
	}
	return "quern, embedded store", func() (n int) {
		for k, err := range handles.Keys(t.Context(), c, handles.KindCounter, handles.KeyOptions{Prefix: "page:", Values: true}) {
			if err != nil {
				t.Fatal(err)
			}
			n += int(k.GetCounter().GetValue())
		}
		return n
	}
}

func redisList(t *testing.T, keys []string) (name string, list func() int) {
	t.Helper()
	redis, err := StartRedis(t.Context(), NoFile)
	if errors.Is(err, ErrNoRedis) {
		testservice.Lacking(t, "redis", err.Error())
	}
	must(t, err)
	t.Cleanup(redis.Close)
	connected, err := redis.Locks(t.Context(), 1)
	must(t, err)
	t.Cleanup(connected.Close)
	c := connected.callers[0]
	text := func(answer string, err error) string {
		if err != nil {
			t.Fatal(err)
		}
		return answer
	}
	elements := func(length string) []string {
		n, _ := strconv.Atoi(length)
		all := make([]string, n)
		for i := range all {
			all[i] = text(readRedis(c.in))
		}
		return all
	}
	for some := range slices.Chunk(keys, listPage) {
		text(c.do(strings.Fields("MSET " + strings.Join(some, " 1 ") + " 1")...))
	}
	return "Redis " + redis.Version + ", SCAN and MGET, in no order", func() (n int) {
		for cursor := ""; cursor != "0"; {
			text(c.do("SCAN", cmp.Or(cursor, "0"), "MATCH", "page:*", "COUNT", strconv.Itoa(listPage)))
			cursor = text(readRedis(c.in))
			if page := elements(text(readRedis(c.in))); len(page) > 0 {
				n += len(elements(text(c.do(append([]string{"MGET"}, page...)...))))
			}
		}
		return n
	}
}

// etcdList requests each page as a key range, although a real caller could not know the page's
// last key in advance. If etcdList requested a number of keys instead, etcd would count all
// remaining keys for every page.
func etcdList(t *testing.T, keys []string) (name string, list func() int) {
	t.Helper()
	etcd, err := StartEtcd(t.Context(), 1)
	if errors.Is(err, ErrNoEtcd) {
		testservice.Lacking(t, "etcd", err.Error())
	}
	must(t, err)
	t.Cleanup(etcd.Close)
	keys = slices.Sorted(slices.Values(keys))
	const mostOperations = 128 // etcd's limit per transaction
	for some := range slices.Chunk(keys, mostOperations) {
		var puts []byte
		for _, key := range some {
			puts = appendMessage(puts, 2, appendMessage(nil, 2, appendText(appendText(nil, 1, key), 2, "1")))
		}
		_, err := etcd.call(t.Context(), "/etcdserverpb.KV/Txn", puts)
		must(t, err)
	}
	return "etcd " + etcd.Version + ", ranges with known ends, not decoded", func() (n int) {
		for page := range slices.Chunk(keys, listPage) {
			answer, err := etcd.call(t.Context(), "/etcdserverpb.KV/Range", appendText(appendText(nil, 1, page[0]), 2, page[len(page)-1]+"\x00"))
			must(t, err)
			_, count, err := etcdField(answer, 0, 4)
			must(t, err)
			n += int(count)
		}
		return n
	}
}
