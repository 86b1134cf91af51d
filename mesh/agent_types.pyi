from gossamer.mesh.extensions.agents import agent
from gossamer.mesh.node import Node

class Agent(agent.Agent):
    @property
    def node(self) -> Node: ...
