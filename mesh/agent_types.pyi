from mesh.extensions.agents import agent
from mesh.node import Node

class Agent(agent.Agent):
    @property
    def node(self) -> Node: ...
