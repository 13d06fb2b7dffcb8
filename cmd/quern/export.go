package main

import (
	"bufio"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/keyfile"
	"github.com/quern-io/quern/internal/paging"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// transfer holds the flags that export and import share.
type transfer struct {
	Addr    string        `default:"127.0.0.1:7411" env:"QUERN_ADDR" placeholder:"HOST:PORT" help:"Address of the node to call, or a comma-separated list of addresses. If a node is unreachable, the next one is tried."`
	Timeout time.Duration `default:"10s" placeholder:"D" help:"Timeout for connecting."`
	Prefix  string        `type:"name" placeholder:"P" help:"Include only keys with the prefix P."`
	Kind    []string      `placeholder:"KIND" help:"Include only keys of this kind, such as counter or Account. May be repeated."`
	identity
}

func (t *transfer) connect(ctx context.Context, a *app, o client.Options) (connection, error) {
	ctx, cancel := context.WithTimeout(ctx, t.Timeout)
	defer cancel()
	return a.connect(ctx, "--addr", t.Addr, &t.identity, o)
}

type exportCommand struct {
	transfer
	File string `arg:"" optional:"" default:"-" local:"" help:"The file to write, or - for stdout. If its name ends in .gz, it is compressed."`
}

// Help implements kong.HelpProvider.
func (k *exportCommand) Help() string {
	return `Writes one line of JSON for each key, with its state and all related records. A grain with large collections takes
several lines. Each key is read as a consistent whole, unless it keeps changing, which causes a warning. Different keys
are read at different times; use "quern backup" for a consistent snapshot of the store. "quern import" reads the output.`
}

// exportPage is the maximum number of keys per page.
const exportPage = 50_000

// Run writes the export. A file appears under its final name only when the export is complete.
func (k *exportCommand) Run(ctx context.Context, a *app) error {
	c, err := k.connect(ctx, a, client.Options{Unary: true})
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, release := untilSignal(ctx)
	defer release()
	if k.File == "-" {
		_, err = k.write(ctx, a, c, a.stdout)
		return err
	}
	to, err := os.CreateTemp(filepath.Dir(k.File), filepath.Base(k.File)+".*.part")
	if err != nil {
		return fmt.Errorf("writing the export: %w", err)
	}
	n, err := k.writeFile(ctx, a, c, to)
	if err = errors.Join(err, to.Close()); err == nil {
		err = os.Rename(to.Name(), k.File)
	}
	if err != nil {
		return errors.Join(err, os.Remove(to.Name()))
	}
	what := "keys"
	if n == 1 {
		what = "key"
	}
	fmt.Fprintln(a.stdout, n, what)
	return nil
}

func (k *exportCommand) writeFile(ctx context.Context, a *app, c connection, to *os.File) (n int, err error) {
	if !strings.HasSuffix(k.File, ".gz") {
		n, err = k.write(ctx, a, c, to)
		return n, errors.Join(err, to.Sync())
	}
	packed, _ := gzip.NewWriterLevel(to, gzip.BestSpeed) // the level is valid
	n, err = k.write(ctx, a, c, packed)
	return n, errors.Join(err, packed.Close(), to.Sync())
}

// write writes the whole export and returns the number of keys.
func (k *exportCommand) write(ctx context.Context, a *app, c connection, to io.Writer) (keys int, err error) {
	shown := newProgress(a.stderr)
	defer shown.clear()
	out := bufio.NewWriterSize(to, 1<<20)
	var file exportLines
	var traffic messageTraffic
	kinds := k.Kind
	if len(kinds) == 0 {
		kinds = []string{""} // the empty name selects all kinds
	}
	for _, kind := range kinds {
		of, total := "", int64(0)
		pages := paging.Pages(ctx, func(ctx context.Context, after string) (*quernv1.TransferServiceExportResponse, string, error) {
			q := &quernv1.TransferServiceExportRequest{Kind: kind, Prefix: k.Prefix, After: after, Limit: exportPage, Parts: true}
			q.Count = shown.bar != nil && (after == "" || strings.HasSuffix(after, "/"))
			page, err := c.ExportKeys(ctx, q)
			return page, page.GetNext(), err
		})
		for page, err := range pages {
			if err == nil {
				err = file.add(out, page)
			}
			if err != nil {
				return file.keys, err
			}
			traffic.add(page)
			if page.GetKind() != of {
				of, total = page.GetKind(), total+int64(page.GetCount())
			}
			if file.part > 0 { // the number of keys stands still during a large key
				shown.amount("exported", file.bytes, 0, "B")
			} else {
				shown.amount("exported", int64(file.keys), total, "keys")
			}
		}
	}
	_, _ = out.Write(keyfile.AppendEnd(nil, file.head, file.keys)) // Flush reports the error
	shown.clear()
	if file.changed > 0 {
		fmt.Fprintf(a.stderr, "quern: %d of %d keys, such as %s, kept changing while they were read, so their states, entries and messages may not agree. For a consistent copy, stop the writes to them, or use quern backup\n",
			file.changed, file.keys, file.firstChanged)
	}
	if traffic.moved() {
		fmt.Fprintln(a.stderr, "quern: grains sent or received messages during the export, so the file may lack some messages, or contain messages without the change that sent them. For a consistent copy, stop the clients and run quern grain pause first, or use quern backup")
	}
	return file.keys, out.Flush()
}

// exportLines turns the pages of an export into lines.
type exportLines struct {
	head  keyfile.Header
	lines []byte // reused for each page
	keys  int
	bytes int64
	part  uint32 // the number of the next line within its key
	// This field counts the keys that were written while they were read.
	changed      int
	firstChanged string
	// These fields identify the store of the earlier pages, as far as the nodes have reported it.
	storeID, storeCopy string
}

var errStoreChanged = errors.New("the store was restored or replaced during the export, so the keys do not belong together: export them again")

// checkStore returns an error if a page comes from another store than the earlier pages.
func (f *exportLines) checkStore(page *quernv1.TransferServiceExportResponse) error {
	differ := func(a, b string) bool { return a != b && a != "" && b != "" }
	id := string(page.GetStoreId())
	if differ(f.storeID, id) || differ(f.storeCopy, page.GetStoreCopy()) {
		return errStoreChanged
	}
	f.storeID = cmp.Or(f.storeID, id)
	f.storeCopy = cmp.Or(f.storeCopy, page.GetStoreCopy())
	return nil
}

// add writes the lines of a page, preceded by a header if the lines need a header.
func (f *exportLines) add(out io.Writer, page *quernv1.TransferServiceExportResponse) (err error) {
	if err := f.checkStore(page); err != nil {
		return err
	}
	f.lines = f.lines[:0]
	if f.head.Version == 0 {
		f.head = keyfile.Header{Epoch: page.GetEpoch(), Time: time.Now(), Store: hex.EncodeToString(page.GetStoreId()), Version: 1}
		f.lines = keyfile.AppendHeader(f.lines, f.head)
	}
	f.head.Epoch = max(f.head.Epoch, page.GetEpoch())
	for _, one := range page.GetKeys() {
		if f.head.Version == 1 && keyfile.NeedsVersion2(one) {
			f.head.Version = 2
			f.lines = keyfile.AppendHeader(f.lines, f.head)
		}
		one.Part = f.part
		if f.lines, err = keyfile.AppendKey(f.lines, page.GetKind(), one); err != nil {
			return err
		}
		if f.part++; one.GetMore() {
			continue
		}
		if f.part, f.keys = 0, f.keys+1; one.GetChanged() {
			f.changed++
			f.firstChanged = cmp.Or(f.firstChanged, page.GetKind()+" "+strconv.Quote(one.GetKey()))
		}
	}
	f.bytes += int64(len(f.lines))
	_, err = out.Write(f.lines)
	return err
}

// messageTraffic determines from the pages of an export whether messages were sent or delivered
// while the export ran. All times are Unix milliseconds on the node's clock.
type messageTraffic struct {
	began, ended int64
	// lastSent is when the newest message was sent, and firstDue is when the next message is due.
	// Each field is 0 if there is no such message. No message is due while delivery is paused, but
	// calls can still send messages.
	lastSent, firstDue int64
}

func (m *messageTraffic) add(page *quernv1.TransferServiceExportResponse) {
	now := time.Now().UnixMilli() // a fallback, because nodes of earlier releases do not report their time
	m.began, m.ended = cmp.Or(m.began, page.GetBeganAtMs(), now), cmp.Or(page.GetEndedAtMs(), now)
	for _, key := range page.GetKeys() {
		for _, message := range key.GetMessages() {
			m.lastSent = max(m.lastSent, message.GetSentAtMs())
			if due := message.GetNextAtMs(); due != 0 && page.GetDelivering() {
				m.firstDue = min(cmp.Or(m.firstDue, due), due)
			}
		}
	}
}

// moved reports whether an exported message was sent during the export, or became due before the
// export ended.
func (m *messageTraffic) moved() bool {
	return m.lastSent > m.began || m.firstDue != 0 && m.firstDue <= m.ended
}

// includes reports whether a key matches --prefix and --kind.
func (t *transfer) includes(kind, key string) bool {
	return strings.HasPrefix(key, t.Prefix) && (len(t.Kind) == 0 || slices.Contains(t.Kind, kind))
}
