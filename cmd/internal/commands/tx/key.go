package tx

import (
	"errors"
	"io/fs"
	"os"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/client"
)

// certKeyFlag names the certificate's private key in all commands. That is meaningless without a
// certificate, so in that case the flag can give an idempotency key instead.
const certKeyFlag = "key"

// registerKey adds the idempotency key flags to cmd as local flags.
func registerKey(env *cli.Env, cmd *cobra.Command, key *string, usage string) {
	var either string
	flags := cmd.Flags()
	flags.StringVar(key, cli.IdempotencyKeyFlag, "", usage)
	flags.StringVar(&either, certKeyFlag, "", "PEM `file` or text with the private key for --cert (env "+cli.KeyEnv+"); "+
		"without --cert, --key is the same as --"+cli.IdempotencyKeyFlag)
	cmd.PreRunE = func(*cobra.Command, []string) error {
		named := flags.Changed(cli.IdempotencyKeyFlag)
		switch {
		case !flags.Changed(certKeyFlag):
		case certs.IsPEM(either): // A private key must never be sent or quoted as an idempotency key.
			env.Conn.Security.Key = either
		case !named && env.Conn.ContextKeyFile != "": // The context supplies the private key.
			*key, named = either, true
			env.Conn.Security.Key = env.Conn.ContextKeyFile
		case named || env.Conn.Security.Certificate != "":
			if err := useCertKey(env, either); err != nil {
				return err
			}
		default:
			*key, named = either, true
			env.Conn.Security.Key = ""
		}
		if named && txn.CheckKey(*key) != nil { // An empty key would be treated as no key.
			return cli.Usagef("--%s %q: %w", cli.IdempotencyKeyFlag, *key, txn.ErrInvalidKey)
		}
		return nil
	}
}

// useCertKey takes the value of --key as the file of the certificate's private key.
func useCertKey(env *cli.Env, file string) error {
	path, err := config.Path(file)
	if err != nil {
		return cli.Usagef("--%s %q: %w", certKeyFlag, file, err)
	}
	env.Conn.Security.Key = path
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) && !certs.IsPEM(path) {
		env.Advice = "when a certificate is set, --" + certKeyFlag + " is its private key file; pass the request's key with --" + cli.IdempotencyKeyFlag
	}
	return nil
}

const keyOutcomeHelp = `With --idempotency-key instead of TXID, the command applies to the request with that key, even
if the request has not arrived yet. Once the outcome is "aborted", nothing can commit with the
key. Keys belong to the identity that uses them, so an operator names it with --owner.`

// keyTarget is the key that a command takes instead of a TXID argument.
type keyTarget struct {
	key     string
	options client.KeyOptions
}

// register adds the flags to a command, and makes it require either a key or a txid.
func (k *keyTarget) register(env *cli.Env, cmd *cobra.Command) {
	registerKey(env, cmd, &k.key, "the request's idempotency `key`, instead of TXID")
	cmd.Flags().StringVar(&k.options.Owner, "owner", "", "the `identity` that uses the key, such as client/shop (default: your own)")
	cmd.Args = cobra.MaximumNArgs(1)
	readKey := cmd.PreRunE
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if flags := cmd.Flags(); len(args) == 1 && flags.Changed(certKeyFlag) && !flags.Changed(cli.IdempotencyKeyFlag) && k.options.Owner == "" {
			// With a txid, --key can only be the certificate's.
			return useCertKey(env, flags.Lookup(certKeyFlag).Value.String())
		}
		switch err := readKey(cmd, args); {
		case err != nil:
			return err
		case len(args) == 0 && k.key == "":
			return cli.Usagef("give a TXID or --%s", cli.IdempotencyKeyFlag)
		case len(args) == 1 && k.key != "":
			return cli.Usagef("give either a TXID or --%s, not both", cli.IdempotencyKeyFlag)
		case k.key == "" && k.options.Owner != "":
			return cli.Usagef("--owner requires --%s", cli.IdempotencyKeyFlag)
		}
		return nil
	}
}
