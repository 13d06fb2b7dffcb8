// Command dbossteps is the workflow of TestCompareWorkflows on DBOS. Its arguments are the address to listen on, and
// a URL of PostgreSQL. It is a module of its own, so that Quern does not depend on DBOS.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"os"

	"github.com/dbos-inc/dbos-transact-golang/dbos"
)

// steps adds 1 to a number in each of three steps.
func steps(ctx dbos.Context, n int64) (_ int64, err error) {
	for i := 0; i < 3 && err == nil; i++ {
		n, err = dbos.RunAsStep(ctx, func(context.Context) (int64, error) { return n + 1, nil })
	}
	return n, err
}

func main() {
	slog.SetLogLoggerLevel(slog.LevelWarn)
	ctx, err := dbos.NewContext(context.Background(), dbos.Config{AppName: "steps", DatabaseURL: os.Args[2], Logger: slog.Default()})
	if err != nil {
		log.Fatal(err)
	}
	dbos.RegisterWorkflow(ctx, steps)
	if err := dbos.Launch(ctx); err != nil {
		log.Fatal(err)
	}
	run := func(r *http.Request) (n int64, err error) {
		if err := json.NewDecoder(r.Body).Decode(&n); err != nil {
			return 0, err
		}
		handle, err := dbos.RunWorkflow(ctx, steps, n, dbos.WithWorkflowID(r.Header.Get("Idempotency-Key")))
		if err != nil {
			return 0, err
		}
		return handle.GetResult()
	}
	http.HandleFunc("/Steps/Run", func(w http.ResponseWriter, r *http.Request) {
		n, err := run(r)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		fmt.Fprint(w, n)
	})
	log.Fatal(http.ListenAndServe(os.Args[1], nil))
}
