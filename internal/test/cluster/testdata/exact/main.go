// Command exact is a client that knows the correct reply to each of its writes, which is the
// previous reply plus one. The client therefore detects writes that were lost or applied twice,
// and retries that got a different reply. It is also built against the last release.
//
//	exact ADDRESSES [one]
//
// The client runs until its standard input is closed, and then prints the number of writes. With
// the argument "one", the client sends all calls to the given nodes instead of to the owners, so
// the given nodes have to forward the calls.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
)

const (
	callers = 8 // the number of callers for each type of write
	tags    = 4 // callers with the same tag have keys in the same shard
	keys    = 16
)

func main() {
	wrong, err := run()
	if err != nil {
		fmt.Println(err)
	}
	if err != nil || wrong > 0 {
		os.Exit(1)
	}
}

func run() (wrong int64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	c, err := client.DialWith(ctx, os.Args[1], client.Options{OneNode: len(os.Args) > 2, Patience: time.Minute})
	cancel()
	if err != nil {
		return 0, err
	}
	defer c.Close()
	began := time.Now().UnixNano() // makes this process's keys unique
	var (
		all            sync.WaitGroup
		over           atomic.Bool
		writes, wrongs atomic.Int64
	)
	for name, sort := range sorts {
		for i := range callers {
			own := fmt.Sprintf("{exact:%d}%s:%d:%x", i%tags, name, i, began)
			all.Go(func() {
				for n := int64(1); !over.Load(); n++ {
					if err := sort(c, own, n); err != nil {
						fmt.Printf("%s, write %d: %v\n", own, n, err)
						wrongs.Add(1)
						return
					}
					writes.Add(1)
				}
			})
		}
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
	over.Store(true)
	all.Wait()
	stats := c.Stats()
	fmt.Printf("%d writes, %d attempts more, %d streams\n", writes.Load(), stats.Retries, stats.Connects)
	return wrongs.Load(), nil
}

// sorts lists the types of writes. Each function makes a caller's nth write and checks the reply.
var sorts = map[string]func(c *client.Client, own string, n int64) error{
	"add": func(c *client.Client, own string, n int64) error {
		got, err := c.Counter(own).Add(context.Background(), 1)
		return expect(got, n, err)
	},
	"put": func(c *client.Client, own string, n int64) error {
		version, err := c.Map(own).Put(context.Background(), make([]byte, n%200), handles.PutOptions{})
		if err != nil {
			return err
		}
		got, err := c.Map(own).Get(context.Background()) // the version is not the expected one if the put was applied twice
		return expect(int64(got.Version), int64(version), err)
	},
	"bulk": func(c *client.Client, own string, n int64) error {
		all := make([]string, keys)
		for i := range all {
			all[i] = fmt.Sprint(own, ":", i)
			if i%2 == 0 {
				all[i] = all[i][len("{exact:0}"):] // without the tag, the keys spread over the shards
			}
		}
		got, err := handles.AddMany(context.Background(), c, all, nil)
		for _, value := range got {
			if err == nil {
				err = expect(value, n, nil)
			}
		}
		return err
	},
	"lock": func(c *client.Client, own string, n int64) error {
		lease, err := c.Lock(own).Acquire(context.Background(), handles.LockOptions{Wait: time.Minute})
		if err != nil {
			return err
		}
		got, err := c.Counter(own).Guarded(lease.Guard()).Add(context.Background(), 1)
		if err := expect(got, n, err); err != nil {
			return err
		}
		return lease.Release(context.Background())
	},
	"transaction": func(c *client.Client, own string, n int64) error {
		txn := c.Txn(own)
		one, two := txn.CounterAdd(own, 1), txn.CounterAdd(own+":other", -1)
		if err := txn.Commit(context.Background()); err != nil {
			return err
		}
		got, err := one.Value()
		if err := expect(got, n, err); err != nil {
			return err
		}
		got, err = two.Value()
		return expect(got, -n, err)
	},
}

func expect(got, want int64, err error) error {
	if err != nil || got == want {
		return err
	}
	return fmt.Errorf("got %d, not %d", got, want)
}
