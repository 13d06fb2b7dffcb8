package command

import (
	"archive/zip"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/command/cli"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type debugCommand struct {
	remote
	Profile time.Duration `default:"5s" placeholder:"D" help:"Duration of the CPU profile; 0 skips the profile."`
	File    string        `arg:"" local:"" help:"The ZIP file to write. It must not exist."`
}

// Run collects diagnostics from all nodes into a ZIP file.
func (k *debugCommand) Run(ctx context.Context, a *app) (err error) {
	if k.Profile < 0 || k.Profile%time.Second != 0 {
		return cli.Usagef("--profile %v: must be a whole number of seconds", k.Profile)
	}
	var status *quernv1.ClusterServiceStatusResponse
	err = k.call(ctx, a, func(ctx context.Context, c connection) (err error) {
		status, err = c.Status(ctx)
		return err
	})
	if err != nil {
		return err
	}
	file, err := os.OpenFile(k.File, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			_ = os.Remove(k.File) // the file is incomplete
		}
	}()
	into := zip.NewWriter(file)
	err = errors.Join(k.gather(ctx, a, status, into), into.Close(), file.Close())
	if err != nil {
		return err
	}
	plain := fmt.Sprintf("wrote %s with diagnostics from %d nodes; the logs contain keys, so review them before you share the file", k.File, len(status.GetNodes()))
	k.print(a, plain, struct {
		File  string `json:"file"`
		Nodes int    `json:"nodes"`
	}{k.File, len(status.GetNodes())})
	return nil
}

// gather writes the cluster's status and the diagnostic files of each node into the archive. For a
// node that does not respond, gather writes the error instead of the files.
func (k *debugCommand) gather(ctx context.Context, a *app, status *quernv1.ClusterServiceStatusResponse, into *zip.Writer) error {
	text, err := protojson.MarshalOptions{Multiline: true}.Marshal(status)
	if err != nil {
		return err
	}
	nodes := status.GetNodes()
	results := make([][]*quernv1.DiagnosisFile, len(nodes))
	var all sync.WaitGroup
	for i, n := range nodes {
		all.Go(func() { results[i] = k.ask(ctx, a, n) })
	}
	all.Wait()
	write := func(name string, content []byte) {
		w, e := into.CreateHeader(&zip.FileHeader{Name: name, Method: zip.Deflate, Modified: time.Now()})
		if e == nil {
			_, e = w.Write(content)
		}
		err = errors.Join(err, e)
	}
	write("cluster.json", text)
	for i, files := range results {
		for _, f := range files {
			write(nodes[i].GetNode()+"/"+f.GetName(), f.GetContent())
		}
	}
	return err
}

func (k *debugCommand) ask(ctx context.Context, a *app, n *quernv1.ClusterNode) (files []*quernv1.DiagnosisFile) {
	node := remote{Addr: n.GetAddr(), Timeout: k.Timeout, identity: k.identity}
	err := node.within(ctx, a, k.Profile, client.Options{Unary: true, OneNode: true}, func(ctx context.Context, c connection) error {
		out, err := c.Diagnose(ctx, &quernv1.MaintenanceServiceDiagnoseRequest{ProfileSeconds: uint32(k.Profile / time.Second)})
		files = out.GetFiles()
		return err
	})
	if err != nil {
		fmt.Fprintf(a.stderr, "quern: node %s: %s\n", n.GetNode(), oneLine(err.Error()))
		return []*quernv1.DiagnosisFile{{Name: "error.txt", Content: []byte(err.Error() + "\n")}}
	}
	return files
}
