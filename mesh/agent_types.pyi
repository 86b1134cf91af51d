from mesh.node import Node
from mesh.work.agents import agent

class Agent(agent.Agent):
    @property
    def node(self) -> Node: ...
