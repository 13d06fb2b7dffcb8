// Command apicheck records and compares the API of packages of the module in the working directory:
//
//	apicheck record LIST ARCHIVE
//	apicheck check LIST ARCHIVE...
//
// The file LIST has the directory of one package in each line. The first form saves the API of those packages.
// The second prints the incompatible changes since each archive was saved. Unlike the command apidiff, it
// loads the packages only once.
//
// An archive is a compressed tar file. Each entry has a line with a package's path, and then its export data.
package main

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"io"
	"os"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/gcexportdata"
	"golang.org/x/tools/go/packages"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "apicheck:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) < 3 || (args[0] != "record" && args[0] != "check") {
		return errors.New("usage: apicheck record LIST ARCHIVE | check LIST ARCHIVE...")
	}
	loaded, err := load(args[1])
	if err != nil {
		return err
	}
	if args[0] == "record" {
		return record(loaded, args[2])
	}
	for _, archive := range args[2:] {
		if err := check(loaded, archive); err != nil {
			return fmt.Errorf("read %s: %w", archive, err)
		}
	}
	return nil
}

func load(list string) ([]*packages.Package, error) {
	text, err := os.ReadFile(list)
	if err != nil {
		return nil, err
	}
	var patterns []string
	for dir := range strings.FieldsSeq(string(text)) {
		patterns = append(patterns, "./"+dir)
	}
	loaded, err := packages.Load(&packages.Config{Mode: packages.NeedName | packages.NeedTypes}, patterns...)
	if err != nil {
		return nil, err
	}
	if packages.PrintErrors(loaded) > 0 {
		return nil, errors.New("the packages do not compile")
	}
	return loaded, nil
}

func record(loaded []*packages.Package, archive string) error {
	var file bytes.Buffer
	zipped := gzip.NewWriter(&file)
	entries := tar.NewWriter(zipped)
	for _, p := range loaded {
		data := bytes.NewBufferString(p.PkgPath + "\n")
		if err := gcexportdata.Write(data, p.Fset, p.Types); err != nil {
			return err
		}
		if err := entries.WriteHeader(&tar.Header{Name: p.Name, Mode: 0o644, Size: int64(data.Len())}); err != nil {
			return err
		}
		if _, err := data.WriteTo(entries); err != nil {
			return err
		}
	}
	if err := errors.Join(entries.Close(), zipped.Close()); err != nil {
		return err
	}
	return os.WriteFile(archive, file.Bytes(), 0o644)
}

func check(loaded []*packages.Package, archive string) error {
	file, err := os.Open(archive)
	if err != nil {
		return err
	}
	defer file.Close()
	zipped, err := gzip.NewReader(file)
	if err != nil {
		return err
	}
	entries := tar.NewReader(zipped)
	for {
		header, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if header.Typeflag == tar.TypeDir {
			continue
		}
		old, err := readPackage(bufio.NewReader(entries))
		if err != nil {
			return err
		}
		printChanges(old, loaded)
	}
}

func readPackage(entry *bufio.Reader) (*types.Package, error) {
	path, err := entry.ReadString('\n')
	if err != nil {
		return nil, err
	}
	return gcexportdata.Read(entry, token.NewFileSet(), make(map[string]*types.Package), strings.TrimSpace(path))
}

func printChanges(old *types.Package, loaded []*packages.Package) {
	i := slices.IndexFunc(loaded, func(p *packages.Package) bool { return p.PkgPath == old.Path() })
	if i < 0 {
		fmt.Printf("%s: the package is no longer listed\n", old.Name())
		return
	}
	for _, change := range apidiff.Changes(old, loaded[i].Types).Changes {
		if !change.Compatible {
			fmt.Printf("%s: %s\n", old.Name(), change.Message)
		}
	}
}
