package server

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/logs"
)

const (
	// defaultOperator is the operator address of the first node of `decree dev` and
	// scripts/cluster.sh.
	defaultOperator = "127.0.0.1:7501"
	// operatorTimeout is plenty for a process that answers from memory.
	operatorTimeout = 5 * time.Second
	// maxOperatorAnswer bounds the size of a response.
	maxOperatorAnswer = 1 << 20
)

func logLevelCommand(env *cli.Env) *cobra.Command {
	var address, logger string
	cmd := &cobra.Command{
		Use:   "log-level [LEVEL]",
		Short: "show or change the log levels of a running process",
		Long: `Shows the log levels of a running server or participant, or changes one. LEVEL is trace, debug,
info, warn, error, off, or inherit to use the parent logger's level. The process must have been
started with --operator-addr. A restart resets the levels to its --log-level.`,
		Example: "  decree log-level\n  decree log-level debug --logger coordinator\n  decree log-level inherit --logger coordinator",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 && cmd.Flags().Changed("logger") {
				return cli.Usagef("--logger requires a level, such as debug")
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), operatorTimeout)
			defer cancel()
			levels, err := logLevels(ctx, address, logger, strings.Join(args, ""))
			if err != nil {
				return err
			}
			return showLevels(env, levels)
		},
	}
	cmd.Flags().StringVar(&address, "operator", cmp.Or(os.Getenv(cli.OperatorEnv), defaultOperator), "operator `address` of the process (env "+cli.OperatorEnv+")")
	cmd.Flags().StringVar(&logger, "logger", "", "change only the logger with this `name` and its children, such as raft or coordinator")
	return cmd
}

// logLevels returns a process's log levels. If level is not empty, it first sets it for logger.
func logLevels(ctx context.Context, address, logger, level string) (all []logs.Level, err error) {
	method, target := http.MethodGet, url.URL{Scheme: "http", Host: address, Path: "/log-level"}
	if level != "" {
		method = http.MethodPut
		target.RawQuery = url.Values{"logger": {logger}, "level": {level}}.Encode()
	}
	request, err := http.NewRequestWithContext(ctx, method, target.String(), nil)
	if err != nil {
		return nil, cli.UsageError(fmt.Errorf("--operator %q: expected host:port", address))
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, fmt.Errorf("cannot reach an operator endpoint at %s; start the process with --operator-addr, or pass its address with --operator: %w", address, err)
	}
	defer func() { err = errors.Join(err, response.Body.Close()) }()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxOperatorAnswer))
	switch {
	case err != nil:
		return nil, err
	case response.StatusCode == http.StatusBadRequest:
		return nil, cli.UsageError(errors.New(strings.TrimSpace(string(body))))
	case response.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("%s returned %s; check that this is the --operator-addr of a decree process", address, response.Status)
	}
	if err := json.Unmarshal(body, &all); err != nil {
		return nil, fmt.Errorf("%s did not return log levels: %w", address, err)
	}
	return all, nil
}

func showLevels(env *cli.Env, levels []logs.Level) error {
	if env.Out.IsJSON() {
		env.Out.Object(levels)
		return nil
	}
	rows := make([][]string, len(levels))
	for i, l := range levels {
		from := ""
		if !l.Own {
			from = "inherited"
		}
		rows[i] = []string{l.Logger, l.Level, from}
	}
	env.Out.Table([]string{"LOGGER", "LEVEL", ""}, rows)
	return nil
}
