package command

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/transfer/keyfile"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// BenchmarkTransfer imports counters into an empty node and exports them. One operation is one
// key.
func BenchmarkTransfer(b *testing.B) {
	file := filepath.Join(b.TempDir(), "keys.jsonl")
	text := keyfile.AppendHeader(nil, keyfile.Header{Epoch: 1, Time: time.Now()})
	for i := range b.N {
		text, _ = keyfile.AppendKey(text, "counter", &quernv1.KeyRecord{Key: fmt.Sprintf("page:%08d", i), State: []byte{8, 2}})
	}
	if err := os.WriteFile(file, keyfile.AppendEnd(text, keyfile.Header{}, b.N), 0o600); err != nil {
		b.Fatal(err)
	}
	node, err := quern.Open(b.Context(), quern.Config{Store: quern.StoreEmbedded, DataDir: b.TempDir(), Listen: "127.0.0.1:0"})
	if err != nil {
		b.Fatal(err)
	}
	b.ResetTimer()
	for _, args := range [][]string{{"import", file}, {"export", filepath.Join(b.TempDir(), "out")}} {
		cpu := machine.CPUTime()
		var out bytes.Buffer
		if code := Run(b.Context(), append(args, "--addr", node.GRPCAddr()), &out, os.Stderr); code != exitDone {
			b.Fatal(code, out.String())
		}
		b.ReportMetric(float64(machine.CPUTime()-cpu)/float64(b.N), args[0]+"-cpu-ns/op")
	}
	b.StopTimer()
	if err := node.Close(b.Context()); err != nil {
		b.Error(err)
	}
}
