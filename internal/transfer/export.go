package transfer

import (
	"bufio"
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/paging"
	"github.com/quern-io/quern/internal/transfer/keyfile"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Filter selects keys. The zero value selects all keys.
type Filter struct {
	Prefix string
	Kinds  []string
}

func (f Filter) includes(kind, key string) bool {
	return strings.HasPrefix(key, f.Prefix) && (len(f.Kinds) == 0 || slices.Contains(f.Kinds, kind))
}

// Progress receives how far an activity, such as "exported", has got. The unit is "keys", or "B" for
// bytes. A total of 0 means unknown.
type Progress func(activity string, done, total int64, unit string)

// Source is the cluster that an export reads.
type Source interface {
	ExportKeys(ctx context.Context, in *quernv1.TransferServiceExportRequest) (*quernv1.TransferServiceExportResponse, error)
}

// Exported describes a complete export.
type Exported struct {
	Keys          int
	Changed       int    // the number of keys that kept changing while they were read
	FirstChanged  string // the kind and the key of the first of those
	MessagesMoved bool   // grains sent or received messages during the export
}

// exportPage is the maximum number of keys per page.
const exportPage = 50_000

// Export writes the keys that match the filter. If progress is nil, the nodes need not count the keys.
func Export(ctx context.Context, from Source, to io.Writer, filter Filter, progress Progress) (Exported, error) {
	out := bufio.NewWriterSize(to, 1<<20)
	var file exportLines
	var traffic messageTraffic
	kinds := filter.Kinds
	if len(kinds) == 0 {
		kinds = []string{""} // the empty name selects all kinds
	}
	for _, kind := range kinds {
		of, total := "", int64(0)
		pages := paging.Pages(ctx, func(ctx context.Context, after string) (*quernv1.TransferServiceExportResponse, string, error) {
			q := &quernv1.TransferServiceExportRequest{Kind: kind, Prefix: filter.Prefix, After: after, Limit: exportPage, Parts: true}
			q.Count = progress != nil && (after == "" || strings.HasSuffix(after, "/"))
			page, err := from.ExportKeys(ctx, q)
			return page, page.GetNext(), err
		})
		for page, err := range pages {
			if err == nil {
				err = file.add(out, page)
			}
			if err != nil {
				return Exported{}, err
			}
			traffic.add(page)
			if page.GetKind() != of {
				of, total = page.GetKind(), total+int64(page.GetCount())
			}
			switch {
			case progress == nil:
			case file.lineOfKey > 0: // the number of keys stands still during a large key
				progress("exported", file.bytes, 0, "B")
			default:
				progress("exported", int64(file.Keys), total, "keys")
			}
		}
	}
	_, _ = out.Write(keyfile.AppendEnd(nil, file.head, file.Keys)) // Flush reports the error
	file.MessagesMoved = traffic.moved()
	return file.Exported, out.Flush()
}

// exportLines turns the pages of an export into lines.
type exportLines struct {
	Exported
	head      keyfile.Header
	lines     []byte // reused for each page
	bytes     int64
	lineOfKey uint32 // the number of the next line within its key
	// storeID and storeCopy identify the store of the earlier pages, as far as the nodes have reported it.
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

// add writes the lines of a page, preceded by the header if it is the first page.
func (f *exportLines) add(out io.Writer, page *quernv1.TransferServiceExportResponse) (err error) {
	if err := f.checkStore(page); err != nil {
		return err
	}
	f.lines = f.lines[:0]
	if f.bytes == 0 {
		f.head = keyfile.Header{Epoch: page.GetEpoch(), Time: time.Now(), Store: hex.EncodeToString(page.GetStoreId())}
		f.lines = keyfile.AppendHeader(f.lines, f.head)
	}
	f.head.Epoch = max(f.head.Epoch, page.GetEpoch())
	for _, one := range page.GetKeys() {
		one.Part = f.lineOfKey
		if f.lines, err = keyfile.AppendKey(f.lines, page.GetKind(), one); err != nil {
			return err
		}
		f.lineOfKey++
		if one.GetMore() {
			continue
		}
		f.lineOfKey = 0
		f.Keys++
		if one.GetChanged() {
			f.Changed++
			f.FirstChanged = cmp.Or(f.FirstChanged, page.GetKind()+" "+strconv.Quote(one.GetKey()))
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
	m.began, m.ended = cmp.Or(m.began, page.GetBeganAtMs()), page.GetEndedAtMs()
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
	return m.lastSent > m.began || (m.firstDue != 0 && m.firstDue <= m.ended)
}
