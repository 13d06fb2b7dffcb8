package command

import (
	"bytes"
	"context"
	"encoding/json"
	"strconv"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/values/feedpage"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type grainWatchCommand struct {
	remote
	Method  grainMethod `arg:"" help:"KIND/METHOD of a read method, such as Board/Top."`
	Key     string      `arg:"" type:"name" help:"The grain's key."`
	Request string      `arg:"" optional:"" help:"The request as JSON. Omit it only if the method has none."`
}

// Run prints the method's reply, and then each different reply.
func (k *grainWatchCommand) Run(ctx context.Context, a *app) error {
	in := &quernv1.GrainServiceWatchRequest{
		Key: k.Key, Kind: k.Method.Kind, Method: k.Method.Method, Request: []byte(k.Request), Encoding: quernv1.Encoding_ENCODING_JSON, Strict: true,
	}
	return k.untilStopped(ctx, a, func(ctx context.Context, begun func(), c connection) error {
		return invoke.WatchRead(ctx, c, in, 0, func(u *invoke.Update) error {
			begun()
			reply := compactJSON(u.Reply)
			k.print(a, string(reply), grainReply{k.Method.Kind, k.Key, reply})
			return a.out.err
		})
	})
}

// grainFeed is an argument of the form KIND/FEED.
type grainFeed struct{ Kind, Feed string }

// Decode implements kong.MapperValue.
func (f *grainFeed) Decode(ctx *kong.DecodeContext) (err error) {
	f.Kind, f.Feed, err = kindAndName(ctx, "KIND/FEED, such as Room/lines")
	return err
}

type grainFollowCommand struct {
	remote
	After string    `placeholder:"SEQ" help:"Start after the entry with this sequence number, or after the newest entry if SEQ is 'now'. Append @ and the entry's time to fail if a restore has replaced the entry (default: start with the oldest entry)."`
	Feed  grainFeed `arg:"" help:"KIND/FEED of a public feed, such as Room/lines."`
	Key   string    `arg:"" type:"name" help:"The grain's key."`
}

// Run prints the feed's entries in the same form as "quern grain show".
func (k *grainFollowCommand) Run(ctx context.Context, a *app) error {
	in := &quernv1.GrainServiceFollowRequest{
		Key: k.Key, Kind: k.Feed.Kind, Feed: k.Feed.Feed, FromNow: k.After == "now", Encoding: quernv1.Encoding_ENCODING_JSON,
	}
	if k.After != "" && !in.GetFromNow() {
		var err error
		if in.After, in.AfterTime, err = feedpage.ParseCursor(k.After); err != nil {
			return cli.Usagef("--after %q: must be a sequence number or the word now, or have the form SEQ@TIME", k.After)
		}
	}
	return k.untilStopped(ctx, a, func(ctx context.Context, begun func(), c connection) error {
		// With heartbeats, the first update arrives even if the feed has no entry to print.
		return invoke.FollowFeed(ctx, c, in, invoke.WatchHeartbeat, func(u *invoke.Update) error {
			begun()
			for _, e := range u.Entries {
				k.printEntry(a, &quernv1.ListedEntry{Key: strconv.FormatUint(e.Seq, 10), AtMs: e.Time.UnixMilli(), Value: string(compactJSON(e.Value))})
			}
			return a.out.err
		})
	})
}

// compactJSON removes the white space from JSON, so that each value is printed on one line.
func compactJSON(value []byte) json.RawMessage {
	var b bytes.Buffer
	if json.Compact(&b, value) != nil {
		return []byte(strconv.Quote(string(value)))
	}
	return b.Bytes()
}
