"""The agents of all users in the file `tokens`, for `gossamer task check`."""

from pathlib import Path

from worker import agent_for

for line in Path("tokens").read_text().splitlines():
    match line.split():
        case [token, _, user] if not token.startswith("#"):
            globals()[f"agent of {user}"] = agent_for(user)  # the command takes the agents in a module's variables
