"""A bank whose accounts are split between two databases: Concord's demo, and a load for tests.

The schema is SmallBank's (savings and checking balance of each customer, in cents) folded into one
row an account, so that each step of a transaction is one statement. Odd accounts live in database
`bank_b`, even ones in `bank_a`, and every transaction spans both.

No operation creates or destroys money. Where SmallBank exchanges money with the outside world, this
bank uses a cash drawer in the *other* database (drawers start at zero and may be negative), and a
fee stays in the row of the account that paid it. So savings + checking + fees + cash, summed over
both databases, always equals the number of accounts times the opening balance.

| SmallBank        | database of the account                | other database                      |
| ---------------- | -------------------------------------- | ----------------------------------- |
| Balance          | reads the account                      | reads the peer (both vote read-only)|
| DepositChecking  | checking + cents                       | cash - cents                        |
| TransactSavings  | savings + cents, cents of either sign  | cash - cents                        |
| Amalgamate       | savings and checking to zero           | peer's checking + both balances     |
| WriteCheck       | checking - cents (- fee, fees + fee)   | cash + cents                        |
| SendPayment      | checking - cents                       | peer's checking + cents             |

A check larger than savings + checking costs a fee, as in SmallBank. Beyond the overdraft limit the
bank declines it, like any other operation with insufficient funds.

`transfers` runs these operations in plain `atomic()`, and `participants` in Celery workers.

Source: M. Alomari, M. Cahill, A. Fekete, U. Röhm, "The Cost of Serializability on Platforms That
Use Snapshot Isolation", ICDE 2008; H-Store's SmallBank (weights and operations).
"""
